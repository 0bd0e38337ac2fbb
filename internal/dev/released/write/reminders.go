package main

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/released"
)

const remindersConfig = `database: tenants/*.db
dir: app.db.outlog
http: 127.0.0.1:0
history_age: -1ns
deliver:
  crm: { webhook: "env:CRM" }
`

// leaveReminders kills outlog while two tenants have events that are due in half a minute. An
// operator has cancelled a third. It returns once they are due, and a later row of each is unread. A test
// needs to change no event to make it due, so the released version's checksums stay valid.
func leaveReminders(in released.Installation) released.Left {
	receiver := released.NewReceiver(in.T, nil)
	in = in.Sending(receiver)
	in.Write("outlog.yaml", remindersConfig)

	require.NoError(in.T, os.Mkdir(filepath.Join(in.Dir, "tenants"), 0o700))
	for _, tenant := range []string{"acme", "globex"} {
		in.Tenant(tenant).CreateTable()
		in.Exec("tenants/"+tenant+".db", `ALTER TABLE outbox ADD COLUMN headers TEXT`)
	}

	dueAt := time.Now().Add(30 * time.Second)
	remind := func(tenant, aggregate string) {
		in.Exec("tenants/"+tenant+".db", `
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			VALUES ('order', ?1, 'Reminded', json_object('name', ?1 || '-1'), json_object('not_before', ?2))`,
			aggregate, dueAt.UTC().Format(time.RFC3339))
	}

	service := in.Start("run")
	remind("acme", "soon")
	remind("acme", "cancelled")
	remind("globex", "other")
	in.Until("all are timers", holds(in, logFile, `SELECT count(*) = 3 FROM outlog_timers`))

	in.Do("discard order/acme:cancelled --delayed --reason paid")
	in.Tenant("acme").Emit("Reminded", "cancelled-2")
	in.Until("the event after the cancelled one is finished", holds(in, logFile, `SELECT count(*) = 1 FROM outlog_inbox`))

	left := released.Left{
		Head:    int64(len(strings.Split(in.Do("events --json"), "\n"))),
		Secrets: map[string]string{"crm": in.Do("secret crm")},
	}
	service.Kill()
	require.Len(in.T, receiver.Arrivals(), 1, "a reminder became due before the kill")

	time.Sleep(time.Until(dueAt))
	in.Tenant("acme").Emit("Reminded", "soon-2")
	in.Tenant("globex").Emit("Reminded", "other-2")
	return left
}
