package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"outlog/consumer"
	"outlog/internal/dev/released"
	"outlog/manage"
	"outlog/node"
)

// leaveSchedules leaves two runs of a schedule. At one consumer, the second has replaced the first, and is dead.
// At another, both wait. In a copy below dir, "finished", this version has continued from there.
func leaveSchedules(ctx context.Context, dir string) error {
	broken := consumer.Permanent(errors.New("no template"))
	err := liveAtNoon(ctx, dir, 0, broken, func(n *node.Node) error {
		return errors.Join(n.Drain(ctx), manage.Pause(ctx, n, released.Reports, ""))
	})
	if err != nil {
		return err
	}

	for day := 1; day <= 2; day++ {
		isDead := fmt.Sprintf(`SELECT count(*) = %d AND EXISTS (
			SELECT 1 FROM outlog_parked WHERE state = 'dead' AND position = (SELECT last_position FROM outlog_schedules))
			FROM outbox`, 2*day)
		if err := liveAtNoon(ctx, dir, day, broken, func(n *node.Node) error { return reaches(ctx, n.Store(), isDead) }); err != nil {
			return err
		}
	}

	finished := dir + "-finished"
	if err := os.CopyFS(finished, os.DirFS(dir)); err != nil {
		return err
	}

	hidden := dir + "-hidden" // A copy is paused while it finds its original.
	if err := os.Rename(dir, hidden); err != nil {
		return err
	}
	err = liveAtNoon(ctx, finished, 2, nil, func(n *node.Node) error {
		_, retryErr := manage.RetryAll(ctx, n, released.Invoices)
		return errors.Join(retryErr, manage.Resume(ctx, n, released.Reports), n.Drain(ctx))
	})
	if err != nil {
		return err
	}
	return errors.Join(os.Rename(hidden, dir), os.Rename(finished, filepath.Join(dir, "finished")))
}

// leaveRunNow leaves a request for a run, which waits for the paused consumers.
func leaveRunNow(ctx context.Context, dir string) error {
	return liveAtNoon(ctx, dir, 0, nil, func(n *node.Node) error {
		if _, err := released.Append(ctx, n, "0", time.Time{}, released.Fact{N: 1}); err != nil {
			return err
		}
		err := errors.Join(n.Drain(ctx), manage.Pause(ctx, n, released.Reports, ""), manage.Pause(ctx, n, released.Invoices, ""))
		if err != nil {
			return err
		}

		if err := manage.RunNow(ctx, n, "nightly"); err != nil {
			return err
		}
		return reaches(ctx, n.Store(), `SELECT requested_at IS NOT NULL FROM outlog_schedules`)
	})
}

// liveAtNoon runs both consumers of the schedule on a day of the last week, long after that night's time.
func liveAtNoon(ctx context.Context, dir string, day int, invoicesResult error, do func(*node.Node) error) error {
	noon := time.Now().UTC().Truncate(24*time.Hour).AddDate(0, 0, day-7).Add(12 * time.Hour)
	opts := node.Options{Dir: dir, StreamMaxAge: forever, Now: shiftedBy(time.Until(noon)), Schedules: released.Nightly()}

	return liveWith(ctx, released.App{Options: opts}, func(n *node.Node) error {
		invoicesErr := n.Handle(released.NightlyJob(n, released.Invoices, invoicesResult))
		if err := errors.Join(invoicesErr, n.Handle(released.NightlyJob(n, released.Reports, nil))); err != nil {
			return err
		}
		return do(n)
	})
}
