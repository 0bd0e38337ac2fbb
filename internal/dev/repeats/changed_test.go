package repeats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/admin"
	"outlog/node"
	"outlog/outbox"
)

func TestHandlerChangesBetweenItsCalls(t *testing.T) {
	const sales = 3
	sold, payoutV1 := event.Define[int]("sale", "Sold"), event.Define[int]("payout", "Paid")
	payoutV2 := event.Upgrade(payoutV1, 2, func(euros int) (int, error) { return 100 * euros, nil })
	original, upgraded, other := payoutV1.Event("1", 5), payoutV2.Event("1", 500), payoutV1.Event("1", 6)

	for name, c := range map[string]struct {
		appends     []outbox.Event // after the change
		steps       string
		wantPerSale int
		wantRefused bool
	}{
		"same event in a replay":        {[]outbox.Event{original}, "replay", 1, false},
		"upcast event in a replay":      {[]outbox.Event{upgraded}, "replay", 1, false},
		"further event in a replay":     {[]outbox.Event{original, other}, "replay", 2, false},
		"different event in a replay":   {[]outbox.Event{other}, "replay", 1, true},
		"different event in a retry":    {[]outbox.Event{other}, "retry", 2, false},
		"newer version after pruning":   {[]outbox.Event{upgraded}, "prune retry", 1, true},
		"compared before it was pruned": {[]outbox.Event{upgraded}, "retry prune retry", 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var isRefused atomic.Bool
				s := openService(t, node.Options{NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
				appends := []outbox.Event{original}
				s.handle("sales", sold.Do(func(ctx context.Context, _ consumer.Event[int]) error {
					err := s.commit(ctx, appends...)
					if errors.Is(err, outbox.ErrEventConflict) {
						isRefused.Store(true)
					}
					return consumer.Permanent(cmp.Or(err, errors.New("no mail address")))
				}))
				s.book("Paid")
				s.start()
				for sale := range sales {
					require.NoError(t, s.commit(t.Context(), sold.Event(fmt.Sprint(sale), 5)))
				}
				s.drain()

				appends = c.appends
				actions := map[string]func(){
					"replay": func() { s.replay("sales") },
					"retry":  s.retryDeadLetters,
					"prune":  func() { s.prune(time.Millisecond, 0) },
				}
				for step := range strings.FieldsSeq(c.steps) {
					time.Sleep(time.Second)
					actions[step]()
					s.drain()
				}

				require.Len(t, s.column(`SELECT id FROM books`), sales*c.wantPerSale)
				require.Equal(t, c.wantRefused, isRefused.Load())
			})
		})
	}
}

func TestResendOfAChangedEventRepeatsItsEffectOnce(t *testing.T) {
	signedUp, mailSent := event.Define[int]("user", "SignedUp"), event.Define[int64]("mail", "Sent")

	synctest.Test(t, func(t *testing.T) {
		var mails atomic.Int64
		s := openService(t, node.Options{NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
		s.handle("mailer", signedUp.Do(func(ctx context.Context, _ consumer.Event[int]) error {
			return s.commit(ctx, mailSent.Event("1", mails.Add(1)))
		}))
		s.start()
		require.NoError(t, s.commit(t.Context(), signedUp.Event("1", 1)))
		s.drain()

		time.Sleep(time.Second)
		id := s.column(`SELECT event_id FROM outbox WHERE type = 'SignedUp'`)[0]
		_, err := admin.Resend(t.Context(), s.Store().Engine(), "mailer", id, "")
		require.NoError(t, err)
		time.Sleep(time.Minute)

		require.EqualValues(t, 2, mails.Load())
		require.Equal(t, []string{"dead"}, s.column(`SELECT state FROM outlog_parked`))
	})
}
