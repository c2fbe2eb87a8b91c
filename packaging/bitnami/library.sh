# The defragmentation job of Bitnami's chart reads this file, and calls the function. The login is
# in variables, so that no password appears among the arguments of a process.
# shellcheck shell=bash
eval "$(/usr/local/bin/rusd bitnami env)"
etcdctl_auth_flags() { :; }
