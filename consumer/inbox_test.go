package consumer_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
)

// TestBatchThatEndsEarly: each handler uses up the batch's time, so every batch
// handles one of the events that got their inbox rows together. The others have
// none when it commits.
func TestBatchThatEndsEarly(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b", "a", "c", "b", "a")
	opts := applyOptions("x", recordThen("x", func(placedEvent) error {
		<-time.After(2 * time.Millisecond)
		return nil
	}))
	opts.BatchTime = time.Millisecond
	var commits, inboxRows, position int64
	opts.Engine.Failpoint = func(point string) error {
		if point == "consumer.after-commit" && inboxRows == position {
			commits++
			const selectProgress = `SELECT (SELECT count(*) FROM outlog_inbox), position FROM outlog_consumers`
			return f.db.Reader().QueryRow(selectProgress).Scan(&inboxRows, &position)
		}
		return nil
	}

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.Equal(t, position, inboxRows, "the inbox ends at the cursor")
	require.Equal(t, last, commits)
	require.Equal(t, "a1 b1 a2 c1 b2 a3", f.effects("x"))
}

// TestSlowSearchServesManyEvents: the search for due events passes many suspects, and takes longer
// than a batch may. The batch still handles more than one of the events that it has found.
func TestSlowSearchServesManyEvents(t *testing.T) {
	testkit.OnlyWhole(t)
	const events = 10
	f := newFixture(t)
	opts := recordingOptions("x")
	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, f.appendPlaced("first")))
	stop()

	// Ten due events are parked behind 30,000 suspects.
	f.exec(`UPDATE outlog_consumers SET position = ?`, f.appendPlaced(strings.Split("abcdefghij", "")...))
	const park = `INSERT INTO outlog_parked
		(consumer, event_id, position, aggregate_type, aggregate_id, state, next_attempt_at, parked_at, deaths) `
	f.exec(park + `SELECT 'x', event_id, position, aggregate_type, aggregate_id, 'retrying', 2, 1, 0 FROM outbox
		WHERE position > 1`)
	f.exec(`WITH RECURSIVE n (i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM n WHERE i < 30000) ` +
		park + `SELECT 'x', printf('%026d', i), i, 'other', i, 'retrying', 1, 1, 3 FROM n`)

	applied := map[int]bool{} // how many events each commit has left applied
	opts.Engine.Failpoint = func(point string) error {
		if point != "consumer.after-commit" {
			return nil
		}
		var n int
		err := f.db.Reader().QueryRow(`SELECT count(*) FROM outlog_inbox WHERE position > 1`).Scan(&n)
		applied[n] = true
		return err
	}

	_, stop = f.run(unavailableSource{}, opts)
	f.waitForCount(events, `outlog_inbox WHERE position > 1`)
	stop()
	f.exec(`DELETE FROM outlog_parked WHERE aggregate_type = 'other'`) // the log never had them

	delete(applied, 0)
	delete(applied, events)
	require.Less(t, len(applied), events-1, "each event had a batch of its own")
}

// An event that already has an inbox row is not applied again, and the others in its batch are applied.
func TestAppliedBeforeAmongOthers(t *testing.T) {
	f := newFixture(t)
	opts := recordingOptions("x")
	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, f.appendPlaced("z")))
	stop()

	last := f.appendPlaced("a", "b", "c", "d")
	f.exec(`INSERT INTO outlog_inbox SELECT 'x', event_id, position, 1 FROM outbox WHERE aggregate_id = 'c'`)

	c, stop = f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.Equal(t, "z1 a1 b1 d1", f.effects("x"))
	f.waitForCount(5, `outlog_inbox`)
}

// TestAppliedBeforeWithAnIDOutOfOrder: ids of other programs need not rise, so the lowest or
// highest id of a page may be in its middle.
func TestAppliedBeforeWithAnIDOutOfOrder(t *testing.T) {
	for name, id := range map[string]string{
		"lowest":  "01A00000000000000000000000",
		"highest": "7ZZZZZZZZZZZZZZZZZZZZZZZZZ",
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("a")
			f.exec(`INSERT INTO outbox
				(event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, created_at)
			SELECT ?, aggregate_type, 'b', 1, 0, type, payload, created_at FROM outbox`, id)
			last := f.appendPlaced("c")
			opts := recordingOptions("x")
			opts.Start = consumer.Now
			c, stop := f.run(unavailableSource{}, opts)
			require.NoError(t, f.waitApplied(c, last))
			stop()

			f.exec(`UPDATE outlog_consumers SET position = 0, start_position = 0`)
			f.exec(`INSERT INTO outlog_inbox VALUES ('x', ?, 2, 1)`, id)
			c, stop = f.run(unavailableSource{}, opts)
			require.NoError(t, f.waitApplied(c, last))
			stop()

			require.Equal(t, "a1 c1", f.effects("x"))
		})
	}
}
