package consumer_test

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// text is a payload whose decoding is watched.
type text struct{ letters []byte }

// onDecode are functions to call, by text.
var onDecode sync.Map

func (d *text) UnmarshalJSON(b []byte) error {
	var s string
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	if f, ok := onDecode.Load(s); ok {
		f.(func())()
	}
	d.letters = []byte(s)
	return nil
}

// many appends events of as many aggregates, and returns their texts.
func (r *rig) many(name string, n int) (texts []string, last int64) {
	for i := range n {
		texts = append(texts, fmt.Sprintf("%s-%d", name, i))
	}
	return texts, r.append(texts...)
}

// A batch that is undone runs again with data that no handler has seen.
func TestHandlersMayChangeTheirData(t *testing.T) {
	t.Parallel()
	r := newRig(t, store.Options{})
	texts, _ := r.many("change", 100)
	ended := make(chan struct{})
	fails := true
	var changed []string
	_, stop := r.run(down{}, optionsOf("inventory", func(_ context.Context, _ *store.Tx, e consumer.Event[text]) error {
		if e.Data.letters[0] != 'c' {
			changed = append(changed, e.AggregateID)
		}
		e.Data.letters[0] = '!'
		switch {
		case e.AggregateID != texts[99]:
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
		event int
		do    func()
		says  string
	}{
		"panics":             {80, func() { panic("no such letter") }, "%no such letter%"},
		"ends its goroutine": {80, runtime.Goexit, "%Goexit%"},
		"the first does":     {0, runtime.Goexit, "%Goexit%"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, store.Options{})
			texts, last := r.many(name, 100)
			onDecode.Store(texts[tc.event], tc.do)
			c, _ := r.run(down{}, optionsOf("inventory", func(ctx context.Context, tx *store.Tx, e consumer.Event[text]) error {
				_, err := tx.ExecContext(ctx, `INSERT INTO effects (consumer, aggregate) VALUES ('inventory', ?)`, string(e.Data.letters))
				return err
			}))
			require.NoError(t, r.wait(c, last))
			r.eventually("99", `SELECT count(*) FROM effects`)
			r.eventually(texts[tc.event], `SELECT aggregate_id FROM outlog_parked WHERE last_error LIKE ?`, tc.says)
		})
	}
}
