# shellcheck shell=bash
# Restores the first member of a group while the cluster is being created. A complete data directory has the file `node`.
set -eu
if [[ -z ${RESTORE:-} || $POD_NAME != *-0 || -e /data/node ]]; then exit; fi
if [ "$RESTORE" = cluster ]; then set -- "$@" --cluster --group "$GROUP"; fi
# Before 0.3.0, keeping the counters is the default and has no flag.
if [[ " $* " != *" --raise-counters "* && $(corewheel restore --help) == *--keep-counters* ]]; then set -- "$@" --keep-counters; fi
exec corewheel restore --dir /data "$@"
