"""Names of downloaded files, and links that work only once, on a node with a real aria2c."""

from pathlib import Path

import pytest

from tests.support import nodes
from tests.support.servers.origin import serving

pytestmark = pytest.mark.integration

HEADERS = {
    'attachment; filename="文件 résumé.pdf"': "文件 résumé.pdf",
    'attachment; filename="opensmile-2.3.0.tar.gz";': "opensmile-2.3.0.tar.gz",
    'attachment; filename="%E6%96%87%E4%BB%B6.pdf"': "文件.pdf",
    "attachment; filename=My Holiday.zip": "My Holiday.zip",
    "attachment; filename==?UTF-8?B?R3LDtsOfZS56aXA=?=": "Größe.zip",
    "attachment; filename*=\"UTF-8''na%C3%AFve.zip\"": "naïve.zip",
    f'attachment; filename="{"x" * 300}.zip"': "x" * 251 + ".zip",
}


async def test_files_are_named_as_by_browsers(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1) as cluster:
        expected = {
            origin.url(f"/bytes/100/get{n}", header=header): HEADERS[header] for n, header in enumerate(HEADERS)
        }
        expected |= {
            origin.url(
                "/bytes/100/model-4steps.safetensors", redirect="/bytes/100/9e3510c2"
            ): "model-4steps.safetensors",
            origin.url("/bytes/100/latest", redirect="/bytes/100/app-1.2.zip"): "app-1.2.zip",
            origin.url(f"/bytes/100/{'%C3%A9' * 200}.zip"): "é" * 125 + ".zip",
            origin.url("/bytes/100/a%20b.zip"): "a b.zip",
        }
        ids = []
        for url in expected:
            status, task = await cluster.nodes[0].post("/tasks", {"url": url})
            assert status == 201, task
            ids.append(task["id"])
        done = await cluster.finished(ids)
        names = {task["url"]: (task["error_message"] or task["files"][0]["path"]) for task in done}
        assert names == expected
        assert {path.name for path in cluster.nodes[0].downloads.iterdir() if path.name[0] != "."} == set(
            expected.values()
        )
