# shellcheck shell=bash
# Restores the first member of a group while the cluster is being created. A complete data directory has the file `node`.
set -eu
if [[ -z ${RESTORE:-} || $POD_NAME != *-0 || -e /data/node ]]; then exit; fi
if [ "$RESTORE" = cluster ]; then set -- "$@" --cluster --group "$GROUP"; fi
exec corewheel restore --dir /data "$@"
