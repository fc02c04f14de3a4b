"""The files and folders of this node."""
