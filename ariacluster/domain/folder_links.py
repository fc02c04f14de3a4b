"""Links that lead to a folder or a model."""


def resolve(link: str, hub: str) -> tuple[str, str]:
    """Return the link as an address on its server, and the kind of source if its form tells that. `hub`: the address of
    Hugging Face or a mirror. Raises `InvalidInput`."""
    return link, ""


def is_folder(link: str) -> bool:
    """Return whether the link can only be meant as a folder or model."""
    return link.lower().startswith("hf://")


def may_be_folder(link: str) -> bool:
    """Return whether it is worth asking the server if the link is a folder."""
    return is_folder(link) or link.endswith("/")
