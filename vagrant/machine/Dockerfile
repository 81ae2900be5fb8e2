# A machine that is a container: Debian as mmdebstrap makes it, dressed as a Vagrant box.
ARG BASE
FROM ${BASE}
COPY entrypoint /usr/local/sbin/machine
COPY add-wireguard-device /usr/local/sbin/
COPY prepare box customise wireguard insecure.pub /tmp/
RUN /tmp/prepare && /tmp/customise && /tmp/wireguard \
    && rm /tmp/prepare /tmp/box /tmp/customise /tmp/wireguard /tmp/insecure.pub
STOPSIGNAL SIGRTMIN+3
ENTRYPOINT ["/usr/local/sbin/machine"]
