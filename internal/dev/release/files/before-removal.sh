#!/bin/sh
# Before a removal, which Debian calls "remove" and RPM "0"; not before an upgrade.
set -e
[ -d /run/systemd/system ] || exit 0
case "$1" in
remove | 0) systemctl disable --now outlog.service ;;
esac
