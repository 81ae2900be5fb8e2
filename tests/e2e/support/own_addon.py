"""Install the example addon of docs/writing-addons.md on lab machines."""

from __future__ import annotations

import json
from pathlib import Path

from tests.e2e.support import image_archive
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import KUBECTL, kubectl
from tests.fakes.example_addon import write_files

IMAGE = "docker.io/library/busybox:1.37.0"
"""This image's busybox includes httpd, unlike Alpine's."""
ENABLE = ("kubeboot", "addon", "enable", "hello", "--templates", "/root/addons")
PAGE = "/api/v1/namespaces/hello/services/hello:80/proxy/index.json"


def give_image(lab: Lab, directory: Path) -> None:
    """Import the example's image on every machine, and wait until the Nodes report it."""
    archive = image_archive.write_busybox(IMAGE, directory)
    for machine in lab.machines:
        machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)

    def is_reported() -> bool:
        names = kubectl(lab["cp-1"], "get", "nodes", "-o", "jsonpath={..images[*].names[*]}").split()
        return names.count(IMAGE) == len(lab.machines)

    eventually("the Nodes to report the image", 120, is_reported)


def give_files(cp: Machine, directory: Path, image: str = IMAGE, more: str = "") -> None:
    """Install the example's files with the given image, and append `more` to addon.yaml."""
    for path in (write_files(directory) / "hello").iterdir():
        text = path.read_text().replace(IMAGE, image) + (more if path.name == "addon.yaml" else "")
        cp.put(f"/root/addons/hello/{path.name}", text.encode())


def greeting(cp: Machine) -> str:
    """Return the greeting that the addon serves, or an empty string if it does not respond."""
    done = cp.run(*KUBECTL, "get", "--raw", PAGE, check=False)
    return str(json.loads(done.out)["greeting"]) if done.code == 0 else ""
