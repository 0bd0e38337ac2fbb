package main

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/released"
)

// leaveActions leaves what operators store, in the folder "original", and a copy of it that has started once. Each
// aggregate is named after the state in which it is left.
func leaveActions(ctx context.Context, parent released.Installation) {
	statuses := map[string]int{"erp gone-1": http.StatusGone}
	for _, name := range []string{"discarded-1", "undone-1", "corrected-1", "bulk-1", "bulkToo-1"} {
		statuses["crm "+name] = http.StatusBadRequest
	}
	receiver := released.NewReceiver(parent.T, statuses)
	in := parent.Sending(receiver)
	in.Dir = filepath.Join(parent.Dir, "original")
	require.NoError(in.T, os.Mkdir(in.Dir, 0o700))
	createTableWithHeaders(in)
	in.Write("outlog.yaml", released.ActionsConfig)

	service := in.Start("run")
	leaveDiscardsAndCorrection(in)
	leaveReminderActions(in, receiver)
	leavePauses(in)
	in.Do("run-now report")
	in.Emit("Job", "leased-1", "revoked-1")
	service.Pull(receiver, "24h")
	service.Pull(receiver, "24h")
	in.Until("the leases are stored", holds(in, logFile, `SELECT count(*) = 2 FROM outlog_parked WHERE consumer = 'jobs'`))
	service.Stop()
	in.Do("retry --target jobs " + idOf(in, "outbox", "revoked"))

	copied := in
	copied.Dir = filepath.Join(parent.Dir, "copy")
	require.NoError(in.T, exec.CommandContext(ctx, "cp", "-a", in.Dir, copied.Dir).Run())
	copied.Start("run").Stop()
	copied.Do("pause jobs --reason staging")
}

// leaveDiscardsAndCorrection pauses crm, so that an undone discard and a corrected event wait there.
func leaveDiscardsAndCorrection(in released.Installation) {
	in.Emit("OrderPlaced", "discarded-1", "undone-1", "corrected-1", "bulk-1", "bulkToo-1")
	in.Until("all events are dead", holds(in, logFile, `SELECT count(*) = 5 FROM outlog_parked WHERE state = 'dead'`))
	in.Do("pause crm --reason maintenance")

	in.Do("discard --reason unwanted " + idOf(in, "outbox", "discarded"))
	in.Do("discard --reason mistaken " + idOf(in, "outbox", "undone"))
	in.Do("resend --target crm " + idOf(in, "outbox", "undone"))
	in.Write("fixed.json", `{"name":"corrected-2"}`)
	in.Do("retry --payload fixed.json " + idOf(in, "outbox", "corrected"))
	in.Do("discard --target crm --reason rest")
}

// leaveReminderActions sends one reminder early, cancels another, and resets their target.
func leaveReminderActions(in released.Installation, receiver *released.Receiver) {
	nextYear := map[string]string{"not_before": time.Now().Add(year).UTC().Format(time.RFC3339)}
	emitWithHeaders(in, "Synced", "early-1", nextYear)
	emitWithHeaders(in, "Synced", "cancelled-1", nextYear)
	in.Until("both reminders are imported", holds(in, logFile, `SELECT count(*) = 2 FROM outlog_timers`))

	in.Do("discard --reason withdrawn " + idOf(in, "outlog_timers", "cancelled"))
	in.Do("retry " + idOf(in, "outlog_timers", "early"))
	in.Until("the reminder has arrived", receiver.Has("sync", "early-1"))
	in.Do("targets reset sync --to now")
}

// leavePauses lets a receiver pause erp, and an operator audit.
func leavePauses(in released.Installation) {
	in.Emit("Invoiced", "gone-1")
	in.Until("erp is paused", holds(in, logFile, `SELECT paused FROM outlog_consumers WHERE name = 'erp'`))

	out, status := in.Try("pause", "audit", "--reason", released.MisleadingReason)
	require.Zero(in.T, status, out)
}

// idOf returns the id of an aggregate's only event in a table of the log.
func idOf(in released.Installation, table, aggregate string) (id string) {
	db := in.Open(logFile)
	defer db.Close()
	require.NoError(in.T, db.QueryRow(`SELECT event_id FROM `+table+` WHERE aggregate_id = ?`, aggregate).Scan(&id))
	return id
}
