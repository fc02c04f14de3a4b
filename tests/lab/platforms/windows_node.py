"""Run a node under Wine. The lab starts this module in place of the node, in the host's folder, and with paths of Linux."""

import os
import sys

if __name__ == "__main__":
    wine = os.path.abspath(f"{__file__}/../../../../scripts/wine")
    flags = [flag.replace(f"{os.getcwd()}/", "D:\\") for flag in sys.argv[1:]]
    os.execv(wine, [wine, "-m", os.environ["TEST_MODULE"], "--no-dht", *flags])
