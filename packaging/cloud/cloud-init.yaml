#cloud-config
# Turns a Debian VM into a tuned Corewheel image. Set the package's URL and checksum under `runcmd`. The VM powers off if it succeeds.
package_update: true
packages: [awscli, ca-certificates, curl]

write_files:
  - path: /usr/local/sbin/corewheel-configure-node
    permissions: "0755"
    content: |
      #!/bin/bash
      # Configures a member of a replica set: PASSWORD=... PEER_SECRET=... corewheel-configure-node OWN_IP IP,IP,IP
      # With a certificate chain and its key in TLS_PEM, all client ports require TLS.
      set -euo pipefail
      : "${1:?the address of this node is required}" "${2:?the addresses of all nodes are required}" "${PASSWORD:?}" "${PEER_SECRET:?}"
      cd /etc/corewheel
      # A repeated deployment must not undo later changes.
      if grep -q '^peer-listen' corewheel.toml; then
          if [ -z "${TLS_PEM:-}" ] || grep -q '^tls-cert-file' corewheel.toml; then exit; fi
          echo "this node was configured without TLS; add it to /etc/corewheel/corewheel.toml, or create new nodes" >&2
          exit 1
      fi
      put() { install --mode 600 --owner corewheel /dev/stdin "$1"; }
      put password <<<"$PASSWORD"
      put peer-secret <<<"$PEER_SECRET"
      put new.toml <<END
      dir = "/var/lib/corewheel"
      bind = ["127.0.0.1", "$1"]
      sql-port = 5433
      requirepass-file = "/etc/corewheel/password"
      peer-listen = "$1:7379"
      peers = "${2//,/:7379,}:7379"
      peer-secret-file = "/etc/corewheel/peer-secret"
      END
      if [ -n "${TLS_PEM:-}" ]; then
          put tls.pem <<<"$TLS_PEM"
          cat >>new.toml <<END
      port = 0
      tls-port = 6380
      tls-cert-file = "/etc/corewheel/tls.pem"
      tls-key-file = "/etc/corewheel/tls.pem"
      # These would move with the main port.
      cluster-port-first = 6479
      http-port = 8379
      grpc-port = 9379
      END
      fi
      corewheel config check --config new.toml
      mv new.toml corewheel.toml

runcmd:
  - |
    set -eu
    # corewheel_VERSION_ARCH.deb and its line in SHA256SUMS, from a release or from ci/package/release.
    PACKAGE_URL=
    PACKAGE_SHA256=
    curl --fail --location --retry 5 --output /run/corewheel.deb "${PACKAGE_URL:?set it in cloud-init.yaml}"
    echo "${PACKAGE_SHA256:?set it in cloud-init.yaml}  /run/corewheel.deb" | sha256sum --check
    apt-get install -y /run/corewheel.deb
    # The package starts a standalone server. Nodes must not inherit its data directory.
    systemctl disable --now corewheel
    find /var/lib/corewheel -mindepth 1 -delete
    systemctl enable corewheel-tune
    touch /run/corewheel-image-ready

power_state:
  mode: poweroff
  condition: test -e /run/corewheel-image-ready
