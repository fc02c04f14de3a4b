"""File names in the headers that servers send."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.file_names import fit, name_after_redirect, name_from_header, numbered, to_file_name


@pytest.mark.parametrize(
    ("header", "name"),
    [
        ('attachment; filename="disk.iso"', "disk.iso"),
        ("attachment; filename=disk.iso", "disk.iso"),
        ("attachment;filename=disk.iso;", "disk.iso"),
        ('attachment; filename="disk.iso";', "disk.iso"),
        ('ATTACHMENT; FILENAME = "disk.iso" ; size=5', "disk.iso"),
        ('filename="disk.iso"', "disk.iso"),
        ('inline; foo=bar; filename="disk.iso"', "disk.iso"),
        ("attachment; filename=My Holiday.zip", "My Holiday.zip"),
        ('attachment; filename="a;b.zip"', "a;b.zip"),
        (r'attachment; filename="a \"b\".zip"', 'a "b".zip'),
        ('attachment; filename="disk.iso', "disk.iso"),
        ("attachment; filename='disk.iso'", "disk.iso"),
        ('attachment; filename="文件 résumé.pdf"', "文件 résumé.pdf"),
        ("attachment; filename=文件.pdf", "文件.pdf"),
        ('attachment; filename="%E6%96%87%E4%BB%B6.pdf"', "文件.pdf"),
        ('attachment; filename="100% sure %20.txt"', "100% sure  .txt"),
        ('attachment; filename="The "Best" Song.mp3"; size="5"', 'The "Best" Song.mp3'),
        ('attachment; filename=""disk.iso""', "disk.iso"),
        ("attachment; filename=disk.iso, attachment; filename=disk.iso", "disk.iso"),
        ('attachment; filename="%FF.txt"', "%FF.txt"),
        ('attachment; filename="=?UTF-8?B?R3LDtsOfZS56aXA=?="', "Größe.zip"),
        ("attachment; filename==?UTF-8?B?R3LDtsOfZS56aXA=?=", "Größe.zip"),
        ('attachment; filename="=?iso-8859-1?Q?Gr=F6=DFe.zip?="', "Größe.zip"),
        ("attachment; filename*=UTF-8''Gr%C3%B6%C3%9Fe.zip", "Größe.zip"),
        ("attachment; filename*=\"UTF-8''Gr%C3%B6%C3%9Fe.zip\"", "Größe.zip"),
        ("attachment; filename*=utf-8'de'Gr%C3%B6%C3%9Fe.zip; filename=x.zip", "Größe.zip"),
        ("attachment; filename=x.zip; filename*=iso-8859-1''Gr%F6%DFe.zip", "Größe.zip"),
        ("attachment; filename*=GBK''%CE%C4%BC%FE.pdf", "文件.pdf"),
        ("attachment; filename*=Gr%C3%B6%C3%9Fe.zip", "Größe.zip"),
        ("attachment; filename*=nonsense''a.zip; filename=b.zip", "b.zip"),
        ("attachment; filename*=UTF-8''%FF; filename=b.zip", "b.zip"),
        ('attachment; filename*0="one-"; filename*1="two.zip"', "one-two.zip"),
        ("attachment; filename*0*=UTF-8''Gr%C3%B6; filename*1*=%C3%9Fe.zip", "Größe.zip"),
        ('attachment; filename="../../etc/passwd"', "passwd"),
        (r'attachment; filename="C:\Users\ada\disk.iso"', "disk.iso"),
        (r'attachment; filename="C:\\Users\\ada\\disk.iso"', "disk.iso"),
        (r'attachment; filename="\\nas\share\disk.iso"', "disk.iso"),
        (r'attachment; filename="..\..\disk.iso"', "disk.iso"),
        (r'attachment; filename="files\\disk.iso"', "disk.iso"),
        (r"attachment; filename=files\disk.iso", "disk.iso"),
        (r'attachment; filename="Ada\'s \(1\).zip"', "Ada's (1).zip"),
        ("attachment; filename*=UTF-8''a%2520b.zip", "a%20b.zip"),
        ("attachment; filename=a.pdf; filename*=UTF-8''b.pdf, attachment; filename*=UTF-8''b.pdf", "b.pdf"),
        ('attachment; filename="a.pdf"; filename="b.exe"', "a.pdf"),
        ("attachment; filename*=UTF-8''日本.pdf", "日本.pdf"),
        ("attachment; filename=a(1).zip", "a(1).zip"),
        (b"attachment; filename=\"Gr\xfc\xdfe.zip\"; filename*=UTF-8''Gr%C3%BC%C3%9Fe.zip", "Grüße.zip"),
        ('attachment; filename=""', ""),
        ('attachment; filename=".."', ""),
        ("attachment", ""),
        ("", ""),
    ],
)
def test_name_is_that_of_a_browser(header: str | bytes, name: str) -> None:
    assert name_from_header(header if isinstance(header, bytes) else header.encode()) == name


@pytest.mark.parametrize(
    "header",
    [
        'attachment; filename="文件.pdf"'.encode("gb2312"),
        'attachment; filename="Grüße.zip"'.encode("latin-1"),
        'attachment; filename="Informação.pdf"'.encode("latin-1"),
        'attachment; filename="Gr\N{REPLACEMENT CHARACTER}e.zip"'.encode(),
        b'attachment; filename="=?UTF-8?Q?Gr=F6=DFe.zip?="',
        b'attachment; filename="=?nonsense?Q?Gr=F6=DFe.zip?="',
        b"attachment; filename*=idna''%ff",
        b"attachment; filename*=\x80''a.zip",
        b"attachment; filename*=a; filename*0=b; filename*" + b"9" * 5_000 + b"=c",
        b'attachment; filename="report.pdf" size=3',
        b'attachment; filename="12" single.mp3"; size=3',
        b'attachment; name="disk.iso"',
        b'attachment filename="disk.iso"',
        b"attachment: filename=disk.iso",
    ],
    ids=lambda header: repr(header[:50]),
)
def test_unreadable_header_gives_no_name(header: bytes) -> None:
    assert name_from_header(header) == ""


@pytest.mark.parametrize(
    ("name", "limit", "cut"),
    [
        ("a.zip", 5, "a.zip"),
        ("abcdef.zip", 8, "abcd.zip"),
        ("abcdef.tar.gz", 9, "ab.tar.gz"),
        ("文件文件.pdf", 11, "文件.pdf"),
        ("a film. with a long end", 7, "a film"),
    ],
)
def test_long_name_is_cut_before_its_extension(name: str, limit: int, cut: str) -> None:
    assert fit(name, limit) == cut


@pytest.mark.medium
@given(
    st.binary() | st.text().map(lambda text: f"attachment; filename*={text}; filename={text}".encode(errors="replace"))
)
def test_any_header_gives_one_usable_file_name(header: bytes) -> None:
    name = name_from_header(header)
    assert "/" not in name
    assert "\N{REPLACEMENT CHARACTER}" not in name
    assert name not in (".", "..")
    assert len(name.encode()) <= 255
    assert to_file_name(name) == name


@pytest.mark.parametrize(
    "name",
    [
        *("x.1.tar.gz", "x-2.0.1.tar.xz", "X.1.TAR.ZST", "x.1.pkg.tar.zst", "x.1.tar.gz.sig", "x.1.csv.gz", "x.1.tar"),
        *("x.1.part01.rar", "x.1.7z.001", "x.1.tar.gz.002", "x.1.vol03+04.par2", "x.1.user.js", "x.final.1.pdf"),
        *("x-6.2.1.gz", ".bashrc.1", ".config.1.json", "..x.1", "Dr. Who.1"),
    ],
)
def test_number_stands_before_the_whole_extension(name: str) -> None:
    assert numbered(name.replace(".1", ""), 1) == name


def test_numbered_name_fits_despite_a_long_extension() -> None:
    assert numbered("a." + "b" * 253, 1) == "a." + "b" * 251 + ".1"


@pytest.mark.parametrize(
    ("in_link", "in_target", "name"),
    [
        ("1.2.3", "app-1.2.3.zip", "app-1.2.3.zip"),
        ("download.html", "app.zip", "app.zip"),
        ("get.ashx", "table.csv", "table.csv"),
        ("model.ckpt", "9e3510c29e3510c2.bin", "model.ckpt"),
        ("notes.txt", "9e3510c29e3510c2.bin", "notes.txt"),
        ("app.zip", "blob.bin", "app.zip"),
        ("latest", "get.php?name=a.zip", "latest"),
        ("", "a%20b%2F..%2Fc", "c"),
    ],
)
def test_redirect_keeps_the_name_that_describes_the_file(in_link: str, in_target: str, name: str) -> None:
    assert name_after_redirect(f"http://a/{in_link}", f"http://b/{in_target}") == name
