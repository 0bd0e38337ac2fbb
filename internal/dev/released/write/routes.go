package main

import (
	"context"
	"errors"
	"net/http"
	"time"

	"outlog/consumer"
	"outlog/internal/dev/released"
	"outlog/manage"
	"outlog/node"
)

// leaveRoutes runs the three released.RouteReleases. Each aggregate is named after the state in which it is left.
func leaveRoutes(ctx context.Context, dir string) error {
	named := released.NamedEvent
	reminder := named("Refunded", "reminder-1")
	reminder.NotBefore = time.Now().Add(year)

	first := func(n *node.Node) error {
		_, err := released.AppendAll(ctx, n, named("Placed", "done-1"), named("Refunded", "done-2"), named("Shipped", "done-3"),
			named("Invoiced", "invoiced-1"), named("Archived", "archived-1"), named("Refunded", "dead-1"), reminder)
		if err != nil {
			return err
		}
		if err := reaches(ctx, n.Store(), `SELECT count(*) = 6 AND EXISTS (SELECT 1 FROM outlog_parked WHERE state = 'dead') FROM handled`); err != nil {
			return err
		}

		if err := manage.Pause(ctx, n, "shop", "release"); err != nil {
			return err
		}
		_, err = released.AppendAll(ctx, n, named("Refunded", "aside-1"), named("Refunded", "overtaken-1"))
		return err
	}
	second := func(n *node.Node) error {
		if err := manage.Resume(ctx, n, "shop"); err != nil {
			return err
		}
		_, err := released.AppendAll(ctx, n, named("Shipped", "gap-1"), named("Refunded", "absent-1"),
			named("Archived", "backlog-1"), named("Placed", "overtaken-2"))
		if err != nil {
			return err
		}
		return reaches(ctx, n.Store(), `SELECT count(*) = 2 FROM handled WHERE name = 'overtaken-2'`)
	}
	third := func(n *node.Node) error {
		if _, err := released.AppendAll(ctx, n, named("Invoiced", "waiting-1"), named("Placed", "last-1")); err != nil {
			return err
		}
		return reaches(ctx, n.Store(), `SELECT count(*) = 2 FROM handled WHERE name = 'last-1'`)
	}

	failDead := func(name string) error {
		if name == "dead-1" {
			return consumer.Permanent(errors.New("never"))
		}
		return nil
	}
	for i, do := range []func(*node.Node) error{first, second, third} {
		n, err := released.OpenRelease(ctx, node.Options{Dir: dir, StreamMaxAge: forever}, released.RouteReleases[i], failDead)
		if err != nil {
			return err
		}
		if err := runUntil(ctx, n, do); err != nil {
			return err
		}
	}
	return nil
}

// leaveTypes runs the three released.TypeReleases. Each aggregate is named after the state in which it is left.
func leaveTypes(in released.Installation) {
	receiver := released.NewReceiver(in.T, map[string]int{"crm dead-1": http.StatusBadRequest})
	in = in.Sending(receiver)
	createTableWithHeaders(in)
	nextYear := map[string]string{"not_before": time.Now().Add(year).UTC().Format(time.RFC3339)}

	in.Write("outlog.yaml", released.TypeReleases[0])
	service := in.Start("run")
	emitWithHeaders(in, "Refunded", "reminder-1", nextYear)
	emitWithHeaders(in, "Reminded", "moved-1", nextYear)
	in.Emit("Refunded", "dead-1", "done-1")
	in.Emit("Shipped", "done-2")
	in.Emit("Invoiced", "invoiced-1")
	in.Until("crm has caught up", receiver.Has("crm", "dead-1", "done-2"))
	in.Until("erp has caught up", receiver.Has("erp", "invoiced-1"))
	in.Until("an event is dead", holds(in, logFile, `SELECT count(*) = 1 FROM outlog_parked WHERE state = 'dead'`))

	in.Do("pause crm")
	in.Do("pause audit")
	in.Emit("Refunded", "aside-1", "overtaken-1")
	in.Emit("Audited", "backlog-1")
	in.Emit("Offered", "offered-1")
	in.Until("the backlog is imported", receiver.Has("picky", "offered-1"))
	service.Stop()

	in.Write("outlog.yaml", released.TypeReleases[1])
	service = in.Start("run")
	in.Do("resume crm")
	in.Emit("Shipped", "gap-1")
	in.Emit("Refunded", "absent-1")
	in.Emit("Welcomed", "untaken-1")
	in.Emit("Placed", "overtaken-2")
	in.Until("crm has passed the gap", receiver.Has("crm", "overtaken-2"))
	service.Stop()

	in.Write("outlog.yaml", released.TypeReleases[2])
	service = in.Start("run")
	in.Emit("Placed", "last-1")
	in.Emit("Invoiced", "invoiced-2")
	in.Until("crm has caught up", receiver.Has("crm", "last-1"))
	in.Until("bulk has caught up", receiver.Has("bulk", "invoiced-2"))
	service.Stop()
}
