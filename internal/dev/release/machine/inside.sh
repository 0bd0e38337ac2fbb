# shellcheck shell=sh
# What run.sh runs in the machine, at each of its two starts.
cd /
export HOME=/root TERM=dumb SYSTEMD_COLORS=0 SYSTEMD_PAGER=

check() {
	what=$1
	shift
	if "$@" >/tmp/output 2>&1; then
		echo "ok: $what"
	else
		echo "FAILED: $what"
		tail -n 20 /tmp/output
		journalctl --output=cat --unit=outlog --lines=10
	fi
}
not() { ! "$@"; }
running() { systemctl is-active outlog; }
owner() { su shop -c "cd /tmp && $*"; }
# The application has its file open all the time.
application() {
	mkfifo -m 666 /tmp/statements
	su shop -c 'sqlite3 -bail /home/shop/app.db </tmp/statements' &
	exec 8>/tmp/statements
}
place() { echo "INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Placed', '\"$1\"');" >&8; }
until_true() {
	for _ in $(seq 60); do
		"$@" && return
		sleep 1
	done
	return 1
}
delivered() { until_true grep --quiet "\"$1\"" /home/shop/delivered; }
once() { for event; do [ "$(grep --count "\"$event\"" /home/shop/delivered)" = 1 ] || return 1; done; }
end() {
	echo "== end of the $1 start"
	sleep 1
	echo o >/proc/sysrq-trigger # without a stop, as when the power fails
	sleep 60
}

first() {
	check "the package can be installed" dpkg --install /check/outlog.deb
	check "and starts nothing" not running
	check "its configuration, left as it is, ends with a reason" not systemctl start outlog
	check "and makes no folder for the application" not test -e /var/lib/myapp
	systemctl stop outlog

	useradd --create-home shop
	outlog init /home/shop/app.db >/tmp/table.sql
	owner "(echo 'PRAGMA journal_mode = wal;' && cat table.sql) | sqlite3 /home/shop/app.db"
	application
	cat >/home/shop/deliver <<-'END'
		#!/bin/sh
		for dir in /usr /etc /boot; do touch $dir/written && echo wrote to $dir; done >>/home/shop/delivered
		cat >>/home/shop/delivered
	END
	chmod 755 /home/shop/deliver
	printf 'database: /home/shop/app.db\ndeliver: { file: { command: [/home/shop/deliver] } }\n' >/etc/outlog.yaml
	check "root does not read the file of another user" not systemctl start outlog
	systemctl stop outlog

	check "root may ask for a secret before the first start" outlog secret notify
	mkdir -p /etc/systemd/system/outlog.service.d # as systemctl edit does
	printf '[Service]\nUser=shop\n' >/etc/systemd/system/outlog.service.d/override.conf
	systemctl daemon-reload
	check "it starts as the owner" systemctl enable --now outlog
	check "and is ready then" curl --silent --fail http://127.0.0.1:7117/readyz
	place one
	check "an event is delivered" delivered one
	check "the commands find the service" owner outlog status --check

	kill -9 "$(systemctl show --property=MainPID --value outlog)"
	place two
	check "systemd starts a killed service again" delivered two
	check "nothing is written outside its folders" not grep wrote /home/shop/delivered
	check "the unit is restricted" systemd-analyze security --threshold=25 outlog

	echo 'nonsense: true' >>/etc/outlog.yaml
	check "a wrong configuration is not reloaded" not systemctl reload outlog
	sed -i '$d' /etc/outlog.yaml
	check "a right one is" systemctl reload outlog
	check "and the service has read it" until_true journalctl --unit=outlog --grep='configuration read again'

	check "an upgrade" dpkg --install /check/outlog.deb
	check "leaves the service running" running
	place three
	check "and its log goes on" delivered three
	end first
}

order() {
	curl --silent --fail http://127.0.0.1:8080/orders -H 'Content-Type: application/json' -H "Idempotency-Key: $1" \
		-d '{"customer_id":"c1","lines":[{"sku":"tea","qty":2,"unit_price_cents":450}]}'
}
applied() { [ "$(outlog status --dir /orders --json | grep --only-matching "\"position\":$1,\"generation\"" | wc -l)" = 2 ]; }

second() {
	check "the service starts with the machine" until_true running
	application
	place four
	check "after a power failure the log goes on" delivered four
	check "and each event was delivered once" once one two three four

	outlog serve --dir /orders 2>/orders.log &
	service=$!
	until_true curl --silent --fail http://127.0.0.1:8080/readyz >/tmp/output
	order a >/tmp/first
	for step in '+1 day' '-2 days'; do
		date --set="$step"
		check "an order after a step of the clock by $step" order "$step"
	done
	check "consumers go on" until_true applied 3
	order a >/tmp/again
	check "an earlier request is known" cmp /tmp/first /tmp/again
	check "nothing is lost, dead or doubled" outlog verify --dir /orders
	check "the service is well" outlog status --check --dir /orders
	kill $service
	wait $service
	date --set='+1 day'

	check "the package can be removed" dpkg --purge outlog
	check "which ends the service" not running
	check "and leaves the events" test -s /home/shop/app.db.outlog/outlog.db

	printf 'database: /home/shop/app.db\ndeliver: { file: { command: [/home/shop/deliver] } }\n' >/etc/outlog.yaml
	check "the .rpm can be installed" rpm --install --nodeps /check/outlog.rpm
	check "and started" systemctl enable --now outlog
	check "upgraded" rpm --upgrade --force --nodeps /check/outlog.rpm
	place five
	check "its log goes on" delivered five
	check "and removed" rpm --erase outlog
	check "which ends the service, too" not running
	end second
}

if grep --quiet second /proc/cmdline; then second; else first; fi
