package consumer_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestBatchThatEndsEarly: each handler uses up the batch's time, so every batch
// handles one of the events that got their inbox rows together. The others have
// none when it commits.
func TestBatchThatEndsEarly(t *testing.T) {
	r := newRig(t, store.Options{})
	last := r.append("a", "b", "a", "c", "b", "a")
	o := options("x", failing("x", func(consumer.Event[string]) error { <-time.After(2 * time.Millisecond); return nil }))
	o.BatchTime = time.Millisecond
	var commits, inbox, position int64
	o.Failpoint = func(point string) error {
		if point == "consumer.after-commit" && inbox == position {
			commits++
			return r.db.Reader().QueryRow(`SELECT (SELECT count(*) FROM outlog_inbox), position FROM outlog_consumers`).Scan(&inbox, &position)
		}
		return nil
	}
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, last))
	stop()
	require.Equal(t, position, inbox, "inbox rows beside the cursor")
	require.Equal(t, last, commits)
	require.Equal(t, "a1 b1 a2 c1 b2 a3", r.effects("x"))
}

// TestSlowSearchServesManyEvents: the search for due events passes many suspects, and takes longer
// than a batch may. The batch still handles more than one of the events that it has found.
func TestSlowSearchServesManyEvents(t *testing.T) {
	testkit.OnlyWhole(t)
	const events = 10
	r := newRig(t, store.Options{})
	o := options("x", failing("x", fine))
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, r.append("first")))
	stop()
	r.exec(`UPDATE outlog_consumers SET position = ?`, r.append(strings.Split("abcdefghij", "")...))
	const park = `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, next_attempt_at, parked_at, deaths) `
	r.exec(park + `SELECT 'x', event_id, position, aggregate_type, aggregate_id, 'retrying', 2, 1, 0 FROM outbox WHERE position > 1`)
	r.exec(`WITH RECURSIVE n (i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM n WHERE i < 30000) ` +
		park + `SELECT 'x', printf('%026d', i), i, 'other', i, 'retrying', 1, 1, 3 FROM n`)
	applied := map[int]bool{} // how many events each commit has left applied
	o.Failpoint = func(point string) error {
		if point != "consumer.after-commit" {
			return nil
		}
		var n int
		err := r.db.Reader().QueryRow(`SELECT count(*) FROM outlog_inbox WHERE position > 1`).Scan(&n)
		applied[n] = true
		return err
	}
	_, stop = r.run(down{}, o)
	r.eventually(strconv.Itoa(events), `SELECT count(*) FROM outlog_inbox WHERE position > 1`)
	stop()
	r.exec(`DELETE FROM outlog_parked WHERE aggregate_type = 'other'`) // the log never had them
	delete(applied, 0)
	delete(applied, events)
	require.Less(t, len(applied), events-1, "each event had a batch of its own")
}

// TestAppliedBeforeAmongOthers: one event has its inbox row from before; those
// around it get theirs, and their effects, and it has none.
func TestAppliedBeforeAmongOthers(t *testing.T) {
	r := newRig(t, store.Options{})
	o := options("x", failing("x", fine))
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, r.append("z")))
	stop()
	last := r.append("a", "b", "c", "d")
	r.exec(`INSERT INTO outlog_inbox SELECT 'x', event_id, position, 1 FROM outbox WHERE aggregate_id = 'c'`)
	c, stop = r.run(down{}, o)
	require.NoError(t, r.wait(c, last))
	stop()
	require.Equal(t, "z1 a1 b1 d1", r.effects("x"))
	r.eventually("5", `SELECT count(*) FROM outlog_inbox`)
}

// TestAppliedBeforeWithAnIDOutOfOrder: ids of other programs need not rise, so the lowest or
// highest id of a page may be in its middle.
func TestAppliedBeforeWithAnIDOutOfOrder(t *testing.T) {
	for _, id := range []string{"01A00000000000000000000000", "7ZZZZZZZZZZZZZZZZZZZZZZZZZ"} {
		r := newRig(t, store.Options{})
		r.append("a")
		r.exec(`INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, created_at)
			SELECT ?, aggregate_type, 'b', 1, 0, type, payload, created_at FROM outbox`, id)
		last := r.append("c")
		o := options("x", failing("x", fine))
		o.Start = consumer.Now
		c, stop := r.run(down{}, o)
		require.NoError(t, r.wait(c, last))
		stop()
		r.exec(`UPDATE outlog_consumers SET position = 0, start_position = 0`)
		r.exec(`INSERT INTO outlog_inbox VALUES ('x', ?, 2, 1)`, id)
		c, stop = r.run(down{}, o)
		require.NoError(t, r.wait(c, last))
		stop()
		require.Equal(t, "a1 c1", r.effects("x"))
	}
}
