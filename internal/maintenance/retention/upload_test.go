package retention_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/retention"
)

// siteFixture is a log whose uploads the test records, as the relay to headquarters would.
type siteFixture struct {
	*logFixture
	lastSeq int64
}

func newSiteFixture(t *testing.T) *siteFixture {
	s := &siteFixture{logFixture: newLogFixture(t)}
	s.exec(`INSERT INTO outlog_relay (name, token) VALUES ('upstream', 1)`)
	return s
}

func (s *siteFixture) upload(first, last int64) {
	count := last - first + 1
	s.exec(`INSERT INTO outlog_upstream_publications VALUES (?1, ?2, ?3, ?4, ?5);
		DELETE FROM outlog_parked WHERE consumer = 'relay:upstream' AND position = ?1;
		UPDATE outlog_relay SET position = max(position, ?2), stream_seq = ?4 WHERE name = 'upstream'`,
		first, last, s.lastSeq+1, s.lastSeq+count, s.now.Load())
	s.lastSeq += count
}

// delay parks an event at the relay.
func (s *siteFixture) delay(position int64) {
	s.exec(`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at, next_attempt_at)
		SELECT 'relay:upstream', event_id, position, aggregate_type, aggregate_id, 'delayed', 0, 1 FROM outbox WHERE position = ?1;
		UPDATE outlog_relay SET position = ?1 WHERE name = 'upstream'`, position)
}

var dayAfterUpload = retention.Options{Rule: retention.Rule{OlderThan: day}, KeepUploadsFor: day}

// TestRandomUploads: through outages and reminders, a site has exactly the events that it has not
// uploaded yet, or has uploaded within its retention.
func TestRandomUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, random := newSiteFixture(t), rand.New(rand.NewPCG(testkit.Seed(t), 0))
		uploadedAt := map[int64]time.Time{} // zero until the upload
		var cursor, head int64
		var reminders []int64
		upload := func(first, last int64) {
			s.upload(first, last)
			for position := first; position <= last; position++ {
				uploadedAt[position] = s.db.Now()
			}
		}

		for range testkit.Sized(60, 400) {
			for range random.IntN(6) {
				head = s.appendPlaced(fmt.Sprint(head), 0).Position
				uploadedAt[head] = time.Time{}
			}

			isOnline := random.IntN(3) == 0
			for isOnline && len(reminders) > 0 && random.IntN(3) > 0 {
				i := random.IntN(len(reminders))
				upload(reminders[i], reminders[i])
				reminders = slices.Delete(reminders, i, i+1)
			}
			for isOnline && cursor < head {
				cursor++
				if random.IntN(3) == 0 {
					s.delay(cursor)
					reminders = append(reminders, cursor)
					continue
				}
				first := cursor
				cursor = min(head, first+random.Int64N(4))
				upload(first, cursor)
			}

			s.wait(time.Duration(random.Int64N(int64(day / 2))))
			s.prune(dayAfterUpload)

			maps.DeleteFunc(uploadedAt, func(_ int64, at time.Time) bool { return !at.IsZero() && s.db.Now().Sub(at) > day })
			require.ElementsMatch(t, slices.Collect(maps.Keys(uploadedAt)), s.positions())
			require.Empty(t, s.column(`SELECT first_position FROM outlog_upstream_publications
				WHERE last_position NOT IN (SELECT position FROM outbox)`), "records of pruned events")
		}
	})
}

func TestLateUploads(t *testing.T) {
	const eventBytes = 10_000
	lateUploads := []int64{1, 2, 4, 5}

	// All events are a week old. 1 and 2 are reminders, and 4 and 5 have waited for the link.
	scenario := func(name string, test func(*testing.T, *siteFixture)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				retention.SetFreeSpace(t, 1<<30)
				s := newSiteFixture(t)
				for i := range 5 {
					s.appendPlaced(fmt.Sprint(i), strings.Repeat("x", eventBytes))
				}
				s.upload(3, 3)
				s.wait(7 * day)
				s.upload(1, 1)
				s.upload(2, 2)
				s.upload(4, 5)
				s.prune(dayAfterUpload)
				test(t, s)
			})
		})
	}
	runRound := func(s *siteFixture, opts retention.LoopOptions) {
		opts.OlderThan = day
		_, pass := s.startLoop(opts)
		pass(time.Minute)
	}

	scenario("stay in a running node", func(t *testing.T, s *siteFixture) {
		runRound(s, retention.LoopOptions{})
		require.Equal(t, lateUploads, s.positions())
	})

	for fitting := range len(lateUploads) + 1 {
		scenario(fmt.Sprint("go oldest first if the size allows ", fitting), func(t *testing.T, s *siteFixture) {
			var opts retention.LoopOptions
			opts.MaxBytes = int64(fitting*eventBytes + eventBytes/2)
			runRound(s, opts)
			require.Equal(t, lateUploads[len(lateUploads)-fitting:], s.positions())
		})
	}

	scenario("go near the budget", func(t *testing.T, s *siteFixture) {
		runRound(s, retention.LoopOptions{IsBudgetLow: func(context.Context) bool { return true }})
		require.Empty(t, s.positions())
	})

	scenario("go near the disk's reserve", func(t *testing.T, s *siteFixture) {
		retention.SetFreeSpace(t, 100<<20)
		runRound(s, retention.LoopOptions{})
		require.Empty(t, s.positions())
	})

	scenario("go by a command", func(t *testing.T, s *siteFixture) {
		s.prune(olderThan(day))
		require.Empty(t, s.positions())
	})

	scenario("stay if a command's age is longer", func(t *testing.T, s *siteFixture) {
		s.prune(olderThan(30 * day))
		require.Equal(t, lateUploads, s.positions())
	})

	for _, jump := range []time.Duration{365 * day, -365 * day} {
		scenario(fmt.Sprint("stay if the clock jumps by ", jump), func(t *testing.T, s *siteFixture) {
			var opts retention.LoopOptions
			opts.Rule = retention.Rule{OlderThan: day, MaxBytes: 1 << 30}
			_, pass := s.startLoop(opts)

			s.wait(jump)
			pass(time.Minute)

			require.Equal(t, lateUploads, s.positions())
		})
	}
}

func TestLateUploadKeepsTheLaterEventsOfItsAggregate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSiteFixture(t)
		for _, aggregate := range []string{"late", "late", "other"} {
			s.appendPlaced(aggregate, 0)
		}
		s.upload(2, 3)
		s.wait(7 * day)
		s.upload(1, 1)

		for range 2 {
			s.prune(dayAfterUpload)
			require.Equal(t, []int64{1, 2}, s.positions())
		}

		s.wait(2 * day)
		s.prune(dayAfterUpload)
		require.Empty(t, s.positions())
	})
}
