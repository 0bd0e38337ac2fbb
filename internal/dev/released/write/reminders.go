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
// operator has cancelled a third. A test needs to change no event to make it due, so the released
// version's checksums stay valid.
func leaveReminders(in released.Installation) released.Left {
	receiver := released.NewReceiver(in.T, nil)
	in = in.Sending(receiver)
	in.Write("outlog.yaml", remindersConfig)

	require.NoError(in.T, os.Mkdir(filepath.Join(in.Dir, "tenants"), 0o700))
	for _, tenant := range []string{"acme", "globex"} {
		in.Tenant(tenant).CreateTable()
		in.Exec("tenants/"+tenant+".db", `ALTER TABLE outbox ADD COLUMN headers TEXT`)
	}

	remind := func(tenant, aggregate string) {
		in.Exec("tenants/"+tenant+".db", `
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			VALUES ('order', ?1, 'Reminded', json_object('name', ?1 || '-1'), json_object('not_before', ?2))`,
			aggregate, time.Now().Add(30*time.Second).UTC().Format(time.RFC3339))
		in.Tenant(tenant).Emit("Reminded", aggregate+"-2")
	}

	service := in.Start("run")
	remind("acme", "soon")
	remind("acme", "cancelled")
	remind("globex", "other")
	in.Until("all events are parked", holds(in, logFile, `SELECT count(*) = 6 FROM outlog_parked`))

	in.Do("discard order/acme:cancelled --delayed --reason paid")
	in.Until("the event behind the cancelled one is finished", holds(in, logFile, `SELECT count(*) = 4 FROM outlog_parked`))

	left := released.Left{
		Head:    int64(len(strings.Split(in.Do("events --json"), "\n"))),
		Secrets: map[string]string{"crm": in.Do("secret crm")},
	}
	service.Kill()
	require.Len(in.T, receiver.Arrivals(), 1, "a reminder became due before the kill")
	return left
}
