package scheduled

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/human"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
	"outlog/outbox"
	"outlog/schedule"
	"outlog/store"
)

// This file has the rules for a run that is late: it runs at once, unless it has a successor or has expired.

// MissedTime returns the latest time that a schedule has missed, if that runs at once. Check must have passed.
func MissedTime(ctx context.Context, q store.Querier, opts schedule.Options, now time.Time) (at time.Time, runsAtOnce bool, err error) {
	stored, err := readState(ctx, q, opts.Name)
	if err != nil {
		return at, false, err
	}
	if !stored.hasDefinition(opts) {
		return at, false, nil
	}

	next, _ := parseTimes(opts.Cron, zoneOf(opts))
	at, hasPassed := next.latest(stored.nextAt, now)
	hasRun := slices.Contains(stored.recentTimes, at.Unix())
	return at, hasPassed && !hasRun && !isPastExpiry(opts, at, now), nil
}

func isPastExpiry(opts schedule.Options, at, now time.Time) bool {
	return opts.Expires > 0 && now.After(at.Add(opts.Expires))
}

// logMissedTimes explains the runs that a start or a reload makes due at once.
func (s *Set) logMissedTimes(ctx context.Context) {
	for _, src := range s.sources() {
		at, runsAtOnce, _ := MissedTime(ctx, s.host.DB.Reader(), src.opts, s.host.DB.Now()) // The step reports an error.
		if runsAtOnce {
			s.host.Logger.Info("the schedule has missed a time, so it runs at once",
				"schedule", src.opts.Name, "missed", at.Format(TimeLayout))
		}
	}
}

// isTooLate reports whether a Do route skips a run. If that is because it has expired, it records that.
func (s *source) isTooLate(ctx context.Context, consumer string, run *outbox.Record) (bool, error) {
	reader := s.host.DB.Reader()
	isStale, err := delivery.IsStaleRun(ctx, reader, consumer, run)
	if err != nil {
		return false, err
	}
	if isStale {
		return true, nil
	}

	at := ulid.MustParse(run.EventID).Timestamp().In(zoneOf(s.opts)) // See runID.
	if !isPastExpiry(s.opts, at, s.host.DB.Now()) {
		return false, nil
	}
	canExpire, err := delivery.CanExpire(ctx, reader, consumer, run)
	if err != nil {
		return false, err
	}
	if !canExpire {
		return false, nil
	}

	if err := s.recordExpiry(ctx, consumer, at.Add(s.opts.Expires)); err != nil {
		return false, err
	}
	s.host.Logger.Warn("the run has expired, and is skipped",
		"schedule", s.opts.Name, "consumer", consumer, "event", run.EventID, "due", at.Format(TimeLayout))
	return true, nil
}

// recordExpiry makes health warn until a run succeeds, unless downtime or a pause explains the expiry.
func (s *source) recordExpiry(ctx context.Context, consumer string, expiredAt time.Time) error {
	if expiredAt.Before(s.activeSince) {
		return nil
	}
	wasActive, err := delivery.WasActiveAt(ctx, s.host.DB.Reader(), consumer, expiredAt)
	if err != nil {
		return err
	}
	if !wasActive {
		return nil
	}

	// An earlier failure is reported already, and says more.
	const upsert = `
		INSERT INTO outlog_schedule_failures (schedule, consumer, state, since, error) VALUES (?, ?, 'expired', ?, '')
		ON CONFLICT DO UPDATE SET state = excluded.state, since = excluded.since WHERE state = 'discarded'`
	return s.host.DB.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, upsert, s.opts.Name, consumer, expiredAt.UnixMicro())
		return err
	})
}

// reportExpiries reports the consumers at which no run has succeeded since one expired.
func (s *Set) reportExpiries(ctx context.Context, report *health.Report) error {
	if len(s.sources()) == 0 {
		return nil
	}
	failures, err := delivery.ScheduleFailures(ctx, s.host.DB.Reader())
	if err != nil {
		return err
	}

	for _, f := range failures {
		if f.State != delivery.RunExpired {
			continue
		}
		detail := fmt.Sprintf("a run has expired before %s could begin it, and none has succeeded since", human.Printable(f.Consumer))
		advice := "find out what delays the job, or raise expires (in Go, Expires); `outlog run-now " + f.Schedule + "` runs it"
		report.Add(health.RunExpired.ReasonSince(health.Stage(health.ScheduleStage, f.Schedule), f.Since, detail, advice))
	}
	return nil
}
