# shellcheck shell=bash
# Independent checks, run one at a time or in parallel. A caller must end with `checks_passed`.

# Most checks wait for servers more than they compute. ci/judge/server.py has ports for 12 scripts at most.
CHECK_JOBS=${CHECK_JOBS:-4}
FAILED_CHECKS=()
declare -A CHECK_NAME=() CHECK_LOG=()

# Runs a check now. With --keep-going, a failure does not stop the checks after it.
check() {
    run_timed "$@" || FAILED_CHECKS+=("$*")
    [ -n "${KEEP_GOING:-}" ] || checks_passed
}

# Starts a check as soon as fewer than CHECK_JOBS are running. Its output is printed when it ends. Start the longest checks first.
check_parallel() {
    local log
    wait_for_checks $((CHECK_JOBS - 1))
    log=$(mktemp)
    (
        # Bash makes background jobs ignore these signals, which some checks send.
        trap - INT QUIT
        run_timed "$@" || exit
    ) </dev/null >"$log" 2>&1 &
    CHECK_NAME[$!]=$* CHECK_LOG[$!]=$log
}

# Waits until at most $1 checks are running. It polls because `wait -n` can miss a job that has already ended.
wait_for_checks() {
    local pid
    while [ "${#CHECK_NAME[@]}" -gt "$1" ]; do
        sleep 0.1
        for pid in "${!CHECK_NAME[@]}"; do
            if kill -0 "$pid" 2>/dev/null; then continue; fi
            wait "$pid" || FAILED_CHECKS+=("${CHECK_NAME[$pid]}")
            cat "${CHECK_LOG[$pid]}"
            rm "${CHECK_LOG[$pid]}"
            unset "CHECK_NAME[$pid]" "CHECK_LOG[$pid]"
        done
    done
}

run_timed() {
    local TIMEFORMAT='--- took %0R s, CPU %0U+%0S s'
    echo "--- $*"
    time "$@"
}

checks_passed() {
    wait_for_checks 0
    [ "${#FAILED_CHECKS[@]}" -gt 0 ] || return 0
    printf 'FAILED: %s\n' "${FAILED_CHECKS[@]}"
    return 1
}
