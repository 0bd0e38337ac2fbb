package consumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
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
