# shellcheck shell=bash
# Fails if a setting in the environment has an unknown name or a malformed value. This pod lacks the server's files and other variables,
# so errors that do not name a variable are ignored.
! corewheel config check 2>&1 | grep '^corewheel: COREWHEEL_'
