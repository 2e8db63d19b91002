# shellcheck shell=bash
# Section runner for .ci/run and ci/full.
#
# The caller defines SECTIONS and a function section_NAME for each, then calls `run_sections "$@"`. Sections listed in BACKGROUND
# overlap with those that follow them. The function `prepare` runs once before the first section.

source ci/lib/checks.sh

declare -A SECTION_PID=() SECTION_RESULT=()
LOGS=${CI_LOGS:-target/ci/logs/$(basename "$0")}

usage() {
    echo "usage: [COREWHEEL=binary] bash $0 [-k | --keep-going] [section...]"
    echo "sections: ${SECTIONS[*]}"
}

record_time() { echo "$((SECONDS - SECTION_BEGAN))" >"$SECONDS_FILE"; }

start_section() {
    : >"$LOGS/$1.log"
    echo 0 >"$LOGS/$1.seconds"
    # Job control gives the section its own process group and leaves SIGINT enabled in it.
    set -m
    (
        set +m
        readonly SECTION_BEGAN=$SECONDS SECONDS_FILE=$LOGS/$1.seconds
        trap record_time EXIT
        "section_$1"
    ) </dev/null >>"$LOGS/$1.log" 2>&1 &
    SECTION_PID[$1]=$!
    set +m
}

# Prints the skips of a section, and fails if one is not allowed.
check_skips() {
    local name reason status=0
    while read -r _ name reason; do
        if awk -v name="${name%:}" '$1 == name { found = 1 } END { exit !found }' ci/allowed-skips.txt; then
            echo "    skipped $name $reason"
        else
            echo "    skipped $name $reason (NOT in ci/allowed-skips.txt)"
            status=1
        fi
    done < <(grep -a '^ *SKIP ' "$LOGS/$1.log")
    return "$status"
}

# Streams a section's log until it ends. Unlike a pipe, a file cannot be held open by a leaked server.
finish_section() {
    local result=passed pid=${SECTION_PID[$1]} follower
    printf '\n=== %s\n' "$1"
    tail -n +1 -s 0.1 -f --pid "$pid" "$LOGS/$1.log" &
    follower=$!
    wait "$pid" || result=FAILED
    wait "$follower"
    kill -- "-$pid" 2>/dev/null || true
    unset "SECTION_PID[$1]"
    check_skips "$1" >/dev/null || result=FAILED
    SECTION_RESULT[$1]=$result
    echo "=== $1: $result in $(<"$LOGS/$1.seconds") s"
}

stop_sections() {
    local pid
    for pid in "${SECTION_PID[@]}"; do kill -INT -- "-$pid" 2>/dev/null || true; done
}

any_failed() { [[ " ${SECTION_RESULT[*]} " == *" FAILED "* ]]; }

summarize() {
    local section
    printf '\n=== summary (logs in %s)\n' "$LOGS"
    for section in "$@"; do
        if [[ -v SECTION_RESULT[$section] ]]; then
            printf '%-14s %s %5d s\n' "$section" "${SECTION_RESULT[$section]}" "$(<"$LOGS/$section.seconds")"
            check_skips "$section" || true
        else
            printf '%-14s not run\n' "$section"
        fi
    done
    if any_failed; then
        echo "CI FAILED after $SECONDS s"
        exit 1
    fi
    echo "CI passed in $SECONDS s"
}

# Do not call this in a condition: that would disable `set -e` inside the sections.
run_sections() {
    local section chosen=()
    KEEP_GOING=
    for section in "$@"; do
        case $section in
            -k | --keep-going) KEEP_GOING=1 ;;
            -h | --help) usage; exit 0 ;;
            *)
                [[ " ${SECTIONS[*]} " == *" $section "* ]] || { echo "unknown section '$section'"; usage; exit 2; } >&2
                chosen+=("$section")
                ;;
        esac
    done
    [ "${#chosen[@]}" -gt 0 ] || chosen=("${SECTIONS[@]}")
    mkdir -p "$LOGS"
    prepare
    trap stop_sections EXIT
    for section in "${chosen[@]}"; do
        start_section "$section"
        [[ " ${BACKGROUND[*]:-} " == *" $section "* ]] || finish_section "$section"
        if any_failed && [ -z "$KEEP_GOING" ]; then break; fi
    done
    for section in "${!SECTION_PID[@]}"; do finish_section "$section"; done
    summarize "${chosen[@]}"
}
