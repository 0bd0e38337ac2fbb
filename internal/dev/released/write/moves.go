package main

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/released"
	"outlog/node"
)

// leavePayments runs the program of released.OpenPayments before and after a split. Each aggregate is named after the
// state in which it is left.
func leavePayments(ctx context.Context, dir string) error {
	named := released.NamedEvent
	reminder := named("Charged", "reminder-1")
	reminder.NotBefore = time.Now().Add(year)

	charge := func(name string) error {
		if strings.HasPrefix(name, "dead") {
			return consumer.Permanent(errors.New("declined"))
		}
		if strings.HasPrefix(name, "postponed") {
			return consumer.Later(errors.New("not today"), 24*time.Hour)
		}
		return nil
	}
	beforeSplit := func(n *node.Node) error {
		_, err := released.AppendAll(ctx, n, named("Placed", "paid-1"), named("Charged", "paid-2"), named("Charged", "dead-1"), reminder)
		if err != nil {
			return err
		}
		return reaches(ctx, n.Store(), `SELECT count(*) = 3 FROM handled`)
	}
	afterSplit := func(n *node.Node) error {
		_, err := released.AppendAll(ctx, n, named("Charged", "paid-3"), named("Charged", "deadToo-1"), named("Charged", "postponed-1"))
		if err != nil {
			return err
		}
		return reaches(ctx, n.Store(), `SELECT count(*) = 5 AND (SELECT count(*) = 3 FROM outlog_parked WHERE consumer = 'payer') FROM handled`)
	}

	for i, do := range []func(*node.Node) error{beforeSplit, afterSplit} {
		n, err := released.OpenPayments(ctx, node.Options{Dir: dir, StreamMaxAge: forever}, []string{"shop", "payer"}[i], charge)
		if err != nil {
			return err
		}
		if err := runUntil(ctx, n, do); err != nil {
			return err
		}
	}
	return nil
}

// leaveMoves runs the two released.MoveReleases. Each aggregate is named after the state in which it is left.
func leaveMoves(in released.Installation) {
	receiver := released.NewReceiver(in.T, map[string]int{"crm dead-1": http.StatusBadRequest})
	in = in.Sending(receiver)
	createTableWithHeaders(in)

	in.Write("outlog.yaml", released.MoveReleases[0])
	service := in.Start("run")
	emitWithHeaders(in, "Invoiced", "reminder-1", map[string]string{"not_before": time.Now().Add(year).UTC().Format(time.RFC3339)})
	in.Emit("Invoiced", "dead-1", "dead-2", "done-1")
	in.Until("crm has caught up", receiver.Has("crm", "dead-1", "done-1"))
	in.Until("an event is dead", holds(in, logFile, `SELECT count(*) = 1 FROM outlog_parked WHERE state = 'dead'`))
	service.Stop()

	in.Write("outlog.yaml", released.MoveReleases[1])
	service = in.Start("run")
	in.Emit("Invoiced", "done-2")
	in.Until("erp has caught up", receiver.Has("erp", "done-2"))
	in.Do("pause erp")
	in.Emit("Invoiced", "waiting-1")
	in.Emit("Placed", "last-1")
	in.Until("crm has caught up", receiver.Has("crm", "last-1"))
	service.Stop()
}

// leaveReplica leaves a replica in a folder, after two runs. It has a delivered event, and one that waits for its
// paused target.
func leaveReplica(in released.Installation) {
	receiver := released.NewReceiver(in.T, nil)
	in = in.Sending(receiver)
	in.CreateTable()
	in.Exec("app.db", `PRAGMA journal_mode = WAL`)
	in.Write("outlog.yaml", released.ReplicaConfig(in.Dir))
	require.NoError(in.T, os.Mkdir(filepath.Join(in.Dir, "bucket"), 0o700))

	service := in.Start("run")
	in.Emit("OrderPlaced", "delivered-1")
	in.Until("the first event is delivered", receiver.Has("crm", "delivered-1"))
	service.Stop()

	service = in.Start("run")
	in.Do("pause crm")
	in.Emit("OrderPlaced", "waiting-1")
	in.Until("the second event is imported", holds(in, logFile, `SELECT count(*) = 2 FROM outbox`))
	in.Write("crm.secret", in.Do("secret crm"))
	service.Stop()
}
