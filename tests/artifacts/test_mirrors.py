"""Selection of the mirror, registry and proxy for a file or an image."""

from __future__ import annotations

import pytest

from kubeboot.artifacts import http
from kubeboot.artifacts.mirrors import Mirrors, Reference
from kubeboot.artifacts.proxy_variables import is_exempt
from kubeboot.base import errors
from tests.every import every

# Mirrors

K8S = "https://dl.k8s.io/release/v1/kubelet"
TABLE = {
    "https://dl.k8s.io": ("https://m.example/k8s/", "http://10.0.0.5"),
    "https://github.com/opencontainers": ("https://m.example/runc",),
    "https://registry.k8s.io": ("https://r.example/k8s", "https://registry.k8s.io"),
    "https://docker.io": ("https://r.example/v2/hub", "https://docker.io"),
}


@pytest.mark.parametrize(
    ("url", "instead"),
    [
        (K8S, ("https://m.example/k8s/release/v1/kubelet", "http://10.0.0.5/release/v1/kubelet")),
        ("https://dl.k8s.io.evil.example/x", ("https://dl.k8s.io.evil.example/x",)),
        ("https://github.com/opencontainers/runc/x", ("https://m.example/runc/runc/x",)),
        ("https://github.com/containerd/x", ("https://github.com/containerd/x",)),
    ],
)
def test_urls_are_rewritten_by_prefix(url: str, instead: tuple[str, ...]) -> None:
    assert Mirrors(TABLE).urls(url) == instead


def test_the_longest_prefix_wins() -> None:
    table = {"https://a": ("https://short",), "https://a/b": ("https://long",)}
    assert Mirrors(table).urls("https://a/b/c") == ("https://long/c",)


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("registry.k8s.io/pause:3", ("https://r.example/v2/k8s/pause", "https://registry.k8s.io/v2/pause")),
        (
            "docker.io/library/haproxy:2",
            ("https://r.example/v2/hub/library/haproxy", "https://registry-1.docker.io/v2/library/haproxy"),
        ),
        ("ghcr.io/flannel-io/flannel:v1", ("https://ghcr.io/v2/flannel-io/flannel",)),
    ],
)
def test_images_are_requested_from_the_mirrors_of_their_registry(
    name: str, addresses: tuple[str, ...]
) -> None:
    assert Mirrors(TABLE).repositories(Reference.parse(name)) == addresses


DIGEST = f"sha256:{'0' * 64}"


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("registry.k8s.io/coredns/coredns:v1", ("registry.k8s.io", "coredns/coredns", "v1")),
        ("localhost:5000/pause:3", ("localhost:5000", "pause", "3")),
        ("docker.io/nginx:1.29.1", ("docker.io", "library/nginx", "1.29.1")),
        (f"docker.io/nginx:1.29.1@{DIGEST}", ("docker.io", "library/nginx", DIGEST)),
        (f"quay.io/team/web@{DIGEST}", ("quay.io", "team/web", DIGEST)),
    ],
)
def test_an_image_is_requested_by_its_digest_or_tag(name: str, parts: tuple[str, str, str]) -> None:
    assert Reference.parse(name) == Reference(*parts)


@pytest.mark.parametrize("name", ["nginx:1", "quay.io/team/web", "localhost:5000/pause", "quay.io/:1"])
def test_a_name_without_registry_or_version_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match="not a full image name"):
        Reference.parse(name)


# Proxies

PROXY = "http://proxy.example:3128"


@every(
    ("url", "no_proxy", "direct"),
    [
        ("https://dl.k8s.io/x", "", False),
        ("https://dl.k8s.io/x", "*", True),
        ("https://dl.k8s.io/x", "k8s.io", True),
        ("https://dl.k8s.io/x", ".k8s.io", True),
        ("https://dl.k8s.io/x", "*.k8s.io", True),
        ("https://k8s.io/x", ".k8s.io", False),
        ("https://notk8s.io/x", "k8s.io", False),
        ("https://DL.K8S.IO/x", "dl.k8s.io", True),
        ("https://dl.k8s.io/x", "dl.k8s.io:443", True),
        ("https://dl.k8s.io/x", "dl.k8s.io:8443", False),
        ("https://10.1.2.3/x", "10.0.0.0/8", True),
        ("https://11.1.2.3/x", "10.0.0.0/8", False),
        ("https://10.1.2.3:5000/x", " a.example , 10.1.2.3 ", True),
        ("https://10.1.2.3/x", "1.2.3", False),
        ("https://[fd00::1]/x", "fd00::/8", True),
        ("https://[fd00::1]/x", "fd00::1", True),
        ("https://127.0.0.1/x", "", True),
        ("https://localhost/x", "", True),
        ("https://dl.k8s.io/x", "10.0.0.0/99,,", False),
        ("https://10.1.2.3/x", "10.0.0.0/8 192.0.2.0/24", False),
        ("https://10.1.2.3/x", "example.org, *", True),
        ("https://10.1.2.3:5000/x", "10.1.2.3:5000", True),
        ("https://10.1.2.3/x", "10.1.2.3:5000", False),
        ("https://[fd00::1]:5000/x", "[fd00::1]:5000", True),
        ("https://[fd00::1]/x", "[fd00::1]:5000", False),
        ("https://dl.k8s.io/x", ".k8s.io:443", True),
        ("https://dl.k8s.io/x", ":443", False),
        ("https://dl.k8s.io/x", "*k8s.io", False),
        ("https://10.1.2.3/x", "3", False),
    ],
)
def test_no_proxy_is_interpreted_as_the_kubelet_interprets_it(url: str, no_proxy: str, direct: bool) -> None:
    environ = {"HTTPS_PROXY": PROXY, "NO_PROXY": no_proxy}
    assert http.proxy_for(url, environ) == (None if direct else PROXY)


@pytest.mark.parametrize(
    ("value", "proxy"), [(PROXY, PROXY), ("socks5://127.0.0.1:1080", None), ("SOCKS5h://a:1080", None)]
)
def test_a_socks_proxy_in_all_proxy_is_ignored_as_in_go(value: str, proxy: str | None) -> None:
    assert http.proxy_for("https://dl.k8s.io/x", {"ALL_PROXY": value}) == proxy


def test_upper_case_variables_take_precedence_as_in_go() -> None:
    environ = {"HTTPS_PROXY": PROXY, "NO_PROXY": "10.0.0.0/8", "no_proxy": "example.org"}
    assert http.proxy_for("https://10.1.2.3/x", environ) is None
    assert http.proxy_for("https://example.org/x", environ) == PROXY


@pytest.mark.parametrize(
    ("no_proxy", "target", "exempt"),
    [
        ("10.0.0.0/8", "10.244.0.0/16", True),
        ("10.244.0.0/17", "10.244.0.0/16", False),
        ("10.0.0.0/8:443", "10.244.0.0/16", False),
        ("fd00::/8", "fd00:10::/64", True),
        ("*", "10.244.0.0/16", True),
        ("*", ".svc", True),
        ("cluster.local", ".cluster.local", True),
        (".svc:443", ".svc", False),
        ("", "127.0.0.1", True),
        ("", "localhost", True),
    ],
)
def test_no_proxy_exempts_a_network_or_domain_only_if_it_covers_all_of_it(
    no_proxy: str, target: str, exempt: bool
) -> None:
    assert is_exempt(no_proxy, target) is exempt


def test_the_proxy_is_selected_by_the_url_scheme() -> None:
    assert http.proxy_for("http://a/", {"HTTPS_PROXY": PROXY}) is None
    assert http.proxy_for("http://a/", {"http_proxy": "p:1"}) == "http://p:1"
    assert http.proxy_for("https://a/", {"ALL_PROXY": PROXY}) == PROXY
    assert (
        http.proxy_for("https://a/", {"https_proxy": "http://one", "HTTPS_PROXY": "http://two"})
        == "http://two"
    )
    assert http.proxy_for("https://a/", {}) is None


def test_an_unsupported_proxy_scheme_is_refused_without_printing_the_password() -> None:
    with pytest.raises(errors.ConfigInvalid) as caught:
        http.proxy_for("https://a/", {"https_proxy": "socks5://user:secret@p:1"})
    assert "socks5" in caught.value.message and "secret" not in caught.value.message


def test_official_images_have_a_second_source_unless_a_mirror_is_configured() -> None:
    haproxy, other = (
        Reference.parse("docker.io/haproxy:3.0"),
        Reference.parse("docker.io/osixia/keepalived:2"),
    )
    assert Mirrors().repositories(haproxy) == (
        "https://registry-1.docker.io/v2/library/haproxy",
        "https://public.ecr.aws/v2/docker/library/haproxy",
    )
    assert Mirrors().repositories(other) == ("https://registry-1.docker.io/v2/osixia/keepalived",)
    own = Mirrors({"https://docker.io": ("https://hub.example.org",)})
    assert own.repositories(haproxy) == ("https://hub.example.org/v2/library/haproxy",)
