"""Read the body of a response as the file that it stands for, and tell when it is something else.

Entry point: `response.py`. `codings.py` decodes its body, `announcements.py` finds the checksum and the size that servers
give for it, and `page_check.py` notices a page or a pointer in place of the file.

Invariants:
- A body whose coding can't be undone is refused, unless the user wants the encoded file itself.
- Along a link's redirects, the first server that announces a checksum decides. Only the checksum of a download outranks it.
"""
