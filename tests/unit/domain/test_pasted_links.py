"""Links as people paste them."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.pasted_links import clean_link, find_links
from ariacluster.domain.task_validation import validate_links, validate_task

HASH = "c9e15763f722f23e98a29decdfae341b98d53056"
MAGNET = f"magnet:?xt=urn:btih:{HASH}"
FILE = "https://one.example/f.iso"


@pytest.mark.parametrize(
    ("text", "link"),
    [
        # white space and invisible characters
        (f"  {FILE}\r\n", FILE),
        (f"\ufeff{FILE}\u200b", FILE),
        (f"\u00a0{FILE}\t", FILE),
        ("https://one.example/My File.zip", "https://one.example/My%20File.zip"),
        ("https://one.example/a b", "https://one.example/a%20b"),
        (f"https://one.example/{'x' * 60}\n{'y' * 60}\nz.zip", f"https://one.example/{'x' * 60}{'y' * 60}z.zip"),
        # punctuation inside the link
        ("http://a/【组】动画，1.mkv", "http://a/%E3%80%90组%E3%80%91动画%EF%BC%8C1.mkv"),
        ("下载：http://a/《书》.pdf，谢谢", "http://a/%E3%80%8A书%E3%80%8B.pdf"),
        ("http://a/Ada’s film.ass", "http://a/Ada%E2%80%99s%20film.ass"),
        ("http://a/b\u3000c.zip", "http://a/b%E3%80%80c.zip"),
        ("http://a/\u06cc\u200c\u062e.pdf", "http://a/\u06cc%E2%80%8C\u062e.pdf"),
        ("http://a/Film - www.site.example.mkv", "http://a/Film%20-%20www.site.example.mkv"),
        ('http://a/f.zip?d=inline; name="f"&sig=1 (4 GB)', "http://a/f.zip?d=inline;%20name=%22f%22&sig=1"),
        ('http://a/f?q={"b":1}', "http://a/f?q={%22b%22:1}"),
        ("http://a/f.zip?size=1,2&ids=[3]", "http://a/f.zip?size=1,2&ids=[3]"),
        ("wget 'http://a/f.zip?Signature=Ab__'", "http://a/f.zip?Signature=Ab__"),
        (f"_{FILE}_", FILE),
        ("http://a/s/1ab，提取码：xy", "http://a/s/1ab"),
        ("ftp://me@mail.example:p@ss@a/f", "ftp://me%40mail.example:p%40ss@a/f"),
        # scheme and host
        ("HTTPS://One.Example/F.iso", "https://one.example/F.iso"),
        ("FTP://one.example/F", "ftp://one.example/F"),
        ("http:/one.example/f", "http://one.example/f"),
        (r"http:\\one.example\f", "http://one.example/f"),
        ("ttps://one.example/f", "https://one.example/f"),
        ("http://https://one.example/f", "https://one.example/f"),
        ("https：//one.example/f", "https://one.example/f"),
        ("www.one.example/f", "https://www.one.example/f"),
        ("One.example/a b.zip", "https://one.example/a%20b.zip"),
        ("one.example:8443", "https://one.example:8443"),
        ("one.example?to=http://two.example/f", "https://one.example?to=http://two.example/f"),
        ("nas:8080/f", "https://nas:8080/f"),
        ("192.0.2.1/f", "https://192.0.2.1/f"),
        ("[2001:db8::1]:8080/f", "https://[2001:db8::1]:8080/f"),
        ("http://bücher.example/ü", "http://xn--bcher-kva.example/ü"),
        ("http://me@straße.example:81/", "http://me@xn--strae-oqa.example:81/"),
        ("ftp://one.example/f.txt;type=i", "ftp://one.example/f.txt"),
        # escapes of HTML, JSON, shells and other links
        ("https://one.example/f?a=1&amp;b=2", "https://one.example/f?a=1&b=2"),
        ("https://one.example/f?a=1&amp;amp;b=2&#38;c=3&#x26;d=4", "https://one.example/f?a=1&b=2&c=3&d=4"),
        ("https://one.example/f?a=1&copy=2", "https://one.example/f?a=1&copy=2"),
        (r"https:\/\/one.example\/f?a=1\u0026b=2", "https://one.example/f?a=1&b=2"),
        (r"https://one.example/f\?a=1\&b=2", "https://one.example/f?a=1&b=2"),
        ("https%3A%2F%2Fone.example%2Ff.iso%3Fa%3D1", "https://one.example/f.iso?a=1"),
        ("https%253A%252F%252Fone.example%252Ff.iso", FILE),
        ("https://one.example/go?to=https%3A%2F%2Ftwo.example", "https://one.example/go?to=https%3A%2F%2Ftwo.example"),
        ("thunder://QUFodHRwczovL29uZS5leGFtcGxlL2YuaXNvWlo=", FILE),
        # text around
        (f"<{FILE}>", FILE),
        (f"<URL:{FILE}>", FILE),
        (f'"{FILE}",', FILE),
        (f"“{FILE}”", FILE),
        (f"view-source:{FILE}", FILE),
        (f"Download: {FILE} (4 GB)", FILE),
        (f"Get it from {FILE}.", FILE),
        (f"{FILE}.", FILE),
        (f"{FILE} 4 GB", FILE),
        ("下载：https://one.example/s/1ab 提取码：xy", "https://one.example/s/1ab"),
        (f"[the disk]({FILE})", FILE),
        (f"[{FILE}]({FILE})", FILE),
        (f"[url={FILE}]disk[/url]", FILE),
        (f"[url]{FILE}[/url]", FILE),
        (f"<a href='{FILE}'>disk</a>", FILE),
        (f'<a href="{FILE}">{FILE}</a>', FILE),
        ("(see https://one.example/disk_(2).iso)", "https://one.example/disk_(2).iso"),
        (f"curl -LO '{FILE}'", FILE),
        # magnet links
        (MAGNET, MAGNET),
        (f"{MAGNET}&dn=a%20film&tr=udp%3A%2F%2Ft%3A1", f"{MAGNET}&dn=a%20film&tr=udp%3A%2F%2Ft%3A1"),
        (f"{MAGNET}&dn=a film (2020)", f"{MAGNET}&dn=a%20film%20%282020%29"),
        (f"{MAGNET}&amp;dn=film&amp;tr=http://t/a", f"{MAGNET}&dn=film&tr=http://t/a"),
        (f"MAGNET:?XT=URN:BTIH:{HASH.upper()}", f"magnet:?xt=urn:btih:{HASH.upper()}"),
        (f"magnet:?xt=urn%3Abtih%3A{HASH}", MAGNET),
        (f"magnet:%3Fxt=urn:btih:{HASH}", MAGNET),
        (f"magnet%3A%3Fxt%3Durn%3Abtih%3A{HASH}%26dn%3Da%2520film", f"{MAGNET}&dn=a%20film"),
        (f"magnet:?xt=urn%253Abtih%253A{HASH}", MAGNET),
        (f"magnet:?xt=urn:btih:{HASH}%26dn%3Dfilm", f"{MAGNET}&dn=film"),
        (f"magnet://?xt=urn:btih:{HASH}", MAGNET),
        (f"magnet:?xt.1=urn:btih:{HASH}&xt.2=urn:sha1:x", MAGNET),
        (f"magnet:?xt=urn:btmh:1220aa&xt=urn:btih:{HASH}", f"magnet:?xt=urn:btmh:1220aa&xt=urn:btih:{HASH}"),
        (f'<a href="{MAGNET}&dn=a film">x</a>', f"{MAGNET}&dn=a%20film"),
        (f"{MAGNET}&dn=[ www.a.example ] b", f"{MAGNET}&dn=%5B%20www.a.example%20%5D%20b"),
        (f'{MAGNET}&dn=a’s "b"&tr=http://t', f"{MAGNET}&dn=a%E2%80%99s%20%22b%22&tr=http%3A%2F%2Ft"),
        (f"链接：{MAGNET}&dn=【a】&tr=udp://t，谢谢", f"{MAGNET}&dn=%E3%80%90a%E3%80%91&tr=udp%3A%2F%2Ft"),
        (HASH, MAGNET),
        (f"btih:{HASH.upper()}", MAGNET),
    ],
)
def test_pasted_link_is_cleaned_up(text: str, link: str) -> None:
    assert clean_link(text) == link
    assert clean_link(link) == link
    assert validate_task(urls=[text]).urls == validate_links([text], None)[0] == (link,)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (f"{FILE} https://two.example/", "several links"),
        ("a disk", "no link"),
        *(
            (name, "not a link")
            for name in ("debian.torrent", "list.txt", "./x", "../a.b/x", "/a.b/x", "v1.2/x", "a.zip/x")
        ),
        (f"magnet:?xt=urn:btmh:1220{'a' * 64}", "version 2"),
        ("magnet:?xt=urn:btih:12", "info hash"),
        ("blob:https://one.example/f", "'blob'"),
    ],
)
def test_text_without_one_usable_link_is_refused(text: str, words: str) -> None:
    with pytest.raises(InvalidInput, match=words):
        validate_task(urls=[text])


def test_magnet_link_selects_its_files() -> None:
    assert validate_task(urls=[f"{MAGNET}&so=0,2-4"]).options == {"select-file": "1,3-5"}
    assert validate_task(urls=[f"{MAGNET}&so=0"], options={"select-file": "2"}).options == {"select-file": "2"}


def test_all_links_of_a_text_are_found_once() -> None:
    text = f"The disk ({FILE}), its sum {FILE}.sha256, again {FILE}!\nOr {MAGNET}&dn=disk."
    assert find_links(text) == [FILE, f"{FILE}.sha256", f"{MAGNET}&dn=disk"]


@pytest.mark.parametrize("separator", ",;|")
def test_links_in_a_row_are_separated_unless_they_are_in_a_query(separator: str) -> None:
    links = [f"http://one/{number}.zip" for number in range(3)]
    assert find_links(separator.join(links)) == links
    assert len(find_links(f"http://two/zip?files={separator.join(links[:2])}")) == 1


SNIPPETS = (
    r"http: https:// magnet:? %3A %2F / \ &amp; & xt= urn:btih: www. a.b ( ) [url [/ ] ' thunder:// QUFo ü ? = .zip @ :"
)
parts = st.sampled_from([*SNIPPETS.split(), HASH, " ", "\n", "\ud800", "\0"])


@given(st.lists(parts | st.characters(), max_size=12).map("".join))
@example("/magnet:? ?")
@example("https://(.zip) a")
def test_clean_link_stays_as_it_is(text: str) -> None:
    for link in find_links(text):
        if "%25" not in link.lower():
            assert clean_link(link) == link, text
