"""Bring the files of a group into this node's download folder.

Entry points: `group_copy.py` brings a copy up to date, and `group_transfer.py` fetches files from other nodes for it or for a
download. Before that, `group_folder.py` checks that the folder is the group's, and `group_space.py` reserves the space.
"""
