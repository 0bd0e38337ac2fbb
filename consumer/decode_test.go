package consumer_test

import (
	"context"
	"encoding/json"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// hookedPayload is a payload that calls a hook when it is decoded.
type hookedPayload struct{ letters []byte }

// onDecode maps the text of a payload to its hook, a func().
var onDecode sync.Map

func (d *hookedPayload) UnmarshalJSON(b []byte) error {
	var s string
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	if hook, ok := onDecode.Load(s); ok {
		hook.(func())()
	}
	d.letters = []byte(s)
	return nil
}

// appendMany appends one event to each of n aggregates, and returns the payloads.
func (f *consumerFixture) appendMany(name string, n int) (texts []string, last int64) {
	texts = numberedIDs(name+"-", n)
	return texts, f.appendPlaced(texts...)
}

// A batch that is undone runs again with data that no handler has seen.
func TestHandlersMayChangeTheirData(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	texts, _ := f.appendMany("change", 100)
	ended := make(chan struct{})
	fails := true
	var changed []string
	_, stop := f.run(unavailableSource{},
		applyOptions("inventory", func(_ context.Context, _ *store.Tx, e consumer.Event[hookedPayload]) error {
			if e.Data.letters[0] != 'c' {
				changed = append(changed, e.AggregateID)
			}
			e.Data.letters[0] = '!'
			switch {
			case e.AggregateID != texts[len(texts)-1]:
			case fails:
				fails = false
				return context.DeadlineExceeded
			default:
				close(ended)
			}
			return nil
		}))

	testkit.Receive(t, ended)
	stop()

	require.Empty(t, changed)
}

// A failure in decoding fails the event and not the program.
func TestDecodingThatDoesNotReturn(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		eventIndex int
		hook       func()
		wantError  string
	}{
		"panics":             {eventIndex: 80, hook: func() { panic("no such letter") }, wantError: "%no such letter%"},
		"ends its goroutine": {eventIndex: 80, hook: runtime.Goexit, wantError: "%Goexit%"},
		"the first does":     {eventIndex: 0, hook: runtime.Goexit, wantError: "%Goexit%"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			texts, last := f.appendMany(name, 100)
			onDecode.Store(texts[tc.eventIndex], tc.hook)
			c, _ := f.run(unavailableSource{},
				applyOptions("inventory", func(ctx context.Context, tx *store.Tx, e consumer.Event[hookedPayload]) error {
					const insertEffect = `INSERT INTO effects (consumer, aggregate) VALUES ('inventory', ?)`
					_, err := tx.ExecContext(ctx, insertEffect, string(e.Data.letters))
					return err
				}))

			require.NoError(t, f.waitApplied(c, last))
			f.waitForCount(99, `effects`)
			f.waitForValue(texts[tc.eventIndex],
				`SELECT aggregate_id FROM outlog_parked WHERE last_error LIKE ?`, tc.wantError)
		})
	}
}
