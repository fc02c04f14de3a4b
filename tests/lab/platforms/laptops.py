"""Take a laptop of any system from its home to a café that has the same subnet, and back."""

import asyncio
from collections.abc import Awaitable, Callable

from ariacluster_node.cluster.home_networks import MAX_GAP_MS
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.lab.networks.steps import all_online, start
from tests.lab.test_away import add_router, connect, get, until_private


async def check_home_and_cafe(
    lab: Lab, start_laptop: Callable[[], Awaitable[None]], *, knows_router: bool = True
) -> None:
    """The lab's two hosts become the NAS and the laptop."""
    nas, laptop = lab.hosts
    router, cafe = await add_router(lab, "router"), await add_router(lab, "cafe")
    await lab.split(cafe)
    await connect(laptop)
    await start(lab, nas)
    await start_laptop()
    await lab.alive([laptop], timeout=150)
    await all_online(lab, nas, laptop)
    await until_private(lab, laptop, private=False)
    token = await laptop.create_token()
    assert await get(router, laptop, "/tasks", token=token) == 200
    saved = await asyncio.to_thread((laptop.data / "home-networks.json").read_text)
    assert ("10.77.0.0/" in saved) == knows_router

    async def travel(*away: Host) -> None:
        await laptop.pause()
        await lab.split(*away)
        await connect(laptop)
        await asyncio.sleep(MAX_GAP_MS / 1000)  # The length of its sleep is all that some laptops can notice.
        await laptop.resume()

    await travel(laptop, cafe)
    assert await get(cafe, laptop, "/tasks", token=token) in (0, 403)
    await until_private(lab, laptop)
    assert await get(cafe, laptop, "/tasks", token=token) == 403

    if knows_router:
        await nas.kill()  # Otherwise, the laptop needs the word of a member that it is at home.
    await travel(cafe)
    await until_private(lab, laptop, private=False)
