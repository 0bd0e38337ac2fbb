#!/bin/sh
# Boots a small Debian in qemu, without a network, and tries the packages there under its
# systemd, a step of its clock and a power failure. As root on Debian:
#
#	apt install debootstrap qemu-system-x86 e2fsprogs
#	internal/dev/release/machine/run.sh [DIR]
#
# It takes 2 GB in a temporary directory. One that is named is kept, and saves the next run
# the download of Debian.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
dir=${1:-}
if [ -z "$dir" ]; then
	dir=$(mktemp -d)
	trap 'rm -rf --one-file-system "$dir"' EXIT
fi
mkdir -p "$dir"
cd "$dir"
make -C "$here/../../../.." release TARGETS=linux/amd64 >&2

if ! [ -e installed ]; then
	rm -rf root
	debootstrap --variant=minbase --include=systemd-sysv,dbus,sqlite3,curl,rpm,linux-image-cloud-amd64 bookworm root >&2
	touch installed
fi
mkdir -p root/check
cp "$here/inside.sh" root/check/
cp "$here"/../../../../dist/*.deb root/check/outlog.deb
cp "$here"/../../../../dist/*.rpm root/check/outlog.rpm
cat >root/etc/systemd/system/check.service <<-'END'
	[Service]
	Type=idle
	ExecStart=/bin/sh /check/inside.sh
	StandardOutput=tty
	StandardError=tty
	TTYPath=/dev/ttyS0
END
ln -sf ../check.service root/etc/systemd/system/multi-user.target.wants/check.service
ln -sf /dev/null root/etc/systemd/system/serial-getty@ttyS0.service
rm -f disk
mke2fs -q -t ext4 -d root disk 1500M

for start in first second; do
	timeout 1800 qemu-system-x86_64 -accel tcg -m 1024 -nic none -display none -no-reboot \
		-kernel root/boot/vmlinuz-* -initrd root/boot/initrd.img-* -append "root=/dev/vda rw console=ttyS0 quiet systemd.show_status=0 $start" \
		-drive file=disk,format=raw,if=virtio,cache=unsafe -serial "file:$start.log"
	cat "$start.log"
	grep -q "^== end of the $start start" "$start.log"
	if grep -q "^FAILED" "$start.log"; then exit 1; fi
done
