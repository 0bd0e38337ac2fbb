package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// heard collects what handlers were given.
type heard struct {
	mu  sync.Mutex
	all []string
}

func (h *heard) add(s string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, s)
}

func (h *heard) String() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.all, " ")
}

// typed adds one event, of an aggregate of its own.
func (r *rig) typed(eventType, contentType, payload string) (position int64) {
	r.t.Helper()
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) error {
		out, err := r.log.Append(context.Background(), tx, outbox.Event{AggregateType: "order", AggregateID: r.db.NewID(), Type: eventType, ContentType: contentType, Payload: []byte(payload)})
		if err == nil {
			position = out[0].Position
		}
		return err
	}))
	return position
}

// anyOptions is a consumer of external effects for many types.
func anyOptions(types []string, handler func(context.Context, consumer.Event[[]byte]) error) consumer.Options {
	o := options("Ada's webhook (v1.2)", nil)
	o.Routes = []consumer.Route{consumer.DoAny(types, handler)}
	return o
}

// TestAnyType: DoAny gets the events of the types that its patterns match, as they were
// appended, also those of types that appear later or begin to match later.
func TestAnyType(t *testing.T) {
	r := newRig(t, store.Options{})
	var h heard
	o := anyOptions([]string{"order.*", "a[*]?"}, func(_ context.Context, e consumer.Event[[]byte]) error {
		h.add(e.Type + "=" + e.ContentType + ":" + string(e.Data))
		return nil
	})
	o.Concurrency = 1
	r.typed("order.placed", "application/json", `{"n":1}`)
	r.typed("reorder.placed", "text/plain", `no`)
	r.typed("a*?", "text/plain", `no`)
	r.typed("invoice", "text/plain", `too early`)
	c, stop := r.run(nil, o)
	require.NoError(t, r.wait(c, 1))
	require.NoError(t, r.wait(c, r.typed("a[x]?", "text/plain", `yes`)))
	stop()
	require.Equal(t, `order.placed=application/json:{"n":1} a[x]?=text/plain:yes`, h.String())

	o.Routes = []consumer.Route{consumer.DoAny(nil, func(_ context.Context, e consumer.Event[[]byte]) error { h.add(e.Type); return nil })}
	c, stop = r.run(nil, o)
	require.NoError(t, r.wait(c, r.typed("never.seen", "text/plain", `x`)))
	stop()
	require.True(t, strings.HasSuffix(h.String(), ":yes never.seen"), h.String())
	require.Equal(t, "1 consumer, 3 applied, 0 parked, 3 left out", r.checkDetail())
}

// TestLaterCountsNoAttempt: an event that the handler does not want now waits, with those of
// its aggregate. It uses up no attempt, and the events of others go on.
func TestLaterCountsNoAttempt(t *testing.T) {
	for _, kind := range []string{"apply", "do"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, store.Options{})
				last := r.append("a", "a", "b")
				var h heard
				calls := 0
				handle := func(e consumer.Event[string]) error {
					if e.Position == 1 {
						if calls++; calls < 30 {
							return fmt.Errorf("busy: %w", consumer.Later(errors.New("no worker is there"), time.Minute))
						}
						require.Equal(t, 1, e.Attempt)
					}
					h.add(fmt.Sprint(e.AggregateID, e.AggregateVersion))
					return nil
				}
				o := polling(options("c", nil), time.Second)
				o.MaxAttempts = 2
				o.Routes = []consumer.Route{consumer.Apply("Placed", func(_ context.Context, _ *store.Tx, e consumer.Event[string]) error { return handle(e) })}
				if kind == "do" {
					o.Routes = []consumer.Route{consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error { return handle(e) })}
				}
				c, stop := r.run(nil, o)
				defer stop()
				require.NoError(t, r.wait(c, last))
				require.Equal(t, "b1", h.String())
				time.Sleep(28 * time.Minute)
				require.Equal(t, "b1", h.String())
				time.Sleep(2 * time.Minute)
				require.Equal(t, "b1 a1 a2", h.String())
				require.Zero(t, c.Status().Failed)
			})
		})
	}
}

// TestRoomBoundsEffects: no more effects begin than there is room for, and one begins as
// soon as room is made.
func TestRoomBoundsEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var granted, started atomic.Int64
		made := make(chan struct{}, 1)
		began := make(chan string, 10)
		o := anyOptions(nil, func(_ context.Context, e consumer.Event[[]byte]) error {
			started.Add(1)
			began <- e.AggregateID
			return nil
		})
		o.Poll = time.Minute // so that only the channel can wake it
		o.RoomMade = made
		o.Room = func() int {
			var claimed int64 // a handler counts from its claim, because its first statement may come late
			if err := r.db.Reader().QueryRow(`SELECT coalesce(max(position), 0) FROM outlog_parked WHERE state = 'running'`).Scan(&claimed); err != nil {
				t.Error(err)
			}
			return int(granted.Load() - max(claimed, started.Load()))
		}
		last := r.append("a", "b", "c")
		c, _ := r.run(nil, o)
		for _, want := range []string{"a", "b", "c"} {
			require.Empty(t, began)
			granted.Add(1)
			send(t, made, struct{}{})
			select {
			case got := <-began:
				require.Equal(t, want, got)
			case <-time.After(o.Poll / 3):
				t.Fatal("no effect began although there is room")
			}
		}
		require.NoError(t, r.wait(c, last))
	})
}

// TestNames checks consumer names, which users choose freely.
func TestNames(t *testing.T) {
	r := newRig(t, store.Options{})
	for name, ok := range map[string]bool{"Ada's shop 2.0": true, "Überweisungen": true, "Relay": true, strings.Repeat("é", 64): true,
		"": false, "relay": false, "a\nb": false, "a\x00": false, "\xff": false, strings.Repeat("é", 65): false} {
		_, err := consumer.New(r.db, r.log, nil, options(name, failing("c", fine)))
		if ok {
			require.NoError(t, err, "%q", name)
		} else {
			require.ErrorIs(t, err, consumer.ErrInvalidOption, "%q", name)
		}
	}
}
