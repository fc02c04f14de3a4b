"""Web pages at the hub mirror, in a real browser: only those in `--allow-origin` load models and start downloads."""

from pathlib import Path

import pytest

from tests.integration.models.hub_mirror_steps import WEIGHTS, new_model, resolve, tasks, upstream
from tests.support import nodes
from tests.support.browser import chromium
from tests.support.servers import origin

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.slow]

TRY_EVERYTHING = """async (url) => {
  const element = (tag) => new Promise((done) => {
    document.body.append(Object.assign(document.createElement(tag), {src: url, onload: done, onerror: done}));
  });
  await Promise.allSettled([
    ...["img", "script", "video"].map(element),
    fetch(url),
    fetch(url, {mode: "no-cors", referrerPolicy: "no-referrer", headers: {"User-Agent": "curl", "Accept-Language": ""}}),
  ]);
}"""

FETCH = """async ([url, options]) => {
  const response = await fetch(url, options);
  return {status: response.status, headers: Object.fromEntries(response.headers), text: await response.text()};
}"""


async def test_only_an_allowed_page_loads_a_model(tmp_path: Path) -> None:
    async with origin.serving() as site:
        page_url = site.put("/index.html", b"<p>A page", "text/html")
        own_page = page_url.replace("127.0.0.1", "localhost")
        arguments = ["--allow-host", "nas.test", "--allow-origin", own_page.removesuffix("/index.html")]
        async with (
            nodes.cluster(tmp_path, 1, arguments=arguments) as cluster,
            upstream(cluster, new_model(20_000) | {WEIGHTS: b"weights"}) as served,
            chromium("--host-resolver-rules=MAP *.test 127.0.0.1") as browser,
        ):
            [node], page = cluster.nodes, await browser.new_page()
            assert (await node.call("PATCH", "/settings", {"public_mirror": True}))[0] == 200
            # Over plain HTTP, the browser sends `Sec-Fetch-Site` to loopback, but not to a name such as this one.
            api = f"http://nas.test:{node.port}"
            weights = f"/hf/{resolve(served, WEIGHTS)}"

            await page.goto(page_url.replace("127.0.0.1", "other.test"))
            for server in (api, f"http://{node.address}"):
                await page.evaluate(TRY_EVERYTHING, server + weights)
            assert not await tasks(node) and not served.sent

            await page.goto(own_page)
            # The header `Authorization` makes the browser send a preflight.
            file = await page.evaluate(FETCH, [api + weights, {"headers": {"Authorization": "Bearer none"}}])
            assert (file["text"], file["headers"]["x-repo-commit"]) == ("weights", served.sha())
            missing = await page.evaluate(FETCH, [f"{api}/hf/{resolve(served, 'missing')}", {}])
            assert (missing["status"], missing["headers"]["x-error-code"]) == (404, "EntryNotFound")
            form = {"Content-Type": "application/x-www-form-urlencoded"}
            post = {"method": "POST", "headers": form, "body": f"paths={WEIGHTS}"}
            paths = await page.evaluate(FETCH, [f"{api}/hf/api/models/{served.repository}/paths-info/main", post])
            assert WEIGHTS in paths["text"]
            assert (
                await page.evaluate("url => fetch(url).then(() => 'read', () => 'refused')", f"{api}/tasks")
                == "refused"
            )
