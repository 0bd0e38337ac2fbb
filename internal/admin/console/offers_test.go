package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

const (
	shopConsumer     = "stock & co"
	shopConsumerPath = "/status/consumer/stock%20&%20co"
	resendButton     = `value="resend"`
)

// sender is a node whose Do handler gives up each order while isBroken is set.
type sender struct {
	t        *testing.T
	node     *node.Node
	pages    http.Handler
	isBroken atomic.Bool
}

func startSender(t *testing.T) *sender {
	s := &sender{t: t}
	s.node, s.pages = startConsumer(t, consumer.Do("Placed", func(context.Context, consumer.Event[string]) error {
		if s.isBroken.Load() {
			return consumer.Permanent(errors.New("no tea"))
		}
		return nil
	}))
	return s
}

func (s *sender) deliver(aggregate string) (event outbox.Appended) {
	require.NoError(s.t, s.node.Update(s.t.Context(), func(tx *store.Tx) error {
		appended, err := s.node.Append(s.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", Data: "tea"})
		if err != nil {
			return err
		}
		event = appended[0]
		return nil
	}))
	require.NoError(s.t, s.node.WaitApplied(testkit.Limited(s.t), shopConsumer, event.Position))
	return event
}

func (s *sender) exec(query string) {
	require.NoError(s.t, s.node.Update(s.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(s.t.Context(), query)
		return err
	}))
}

func (s *sender) page(path string) string {
	_, body := get(s.t, s.pages, path)
	return body
}

func (s *sender) act(name, eventID string) {
	form := url.Values{"do": {name}, "consumer": {shopConsumer}, "event": {eventID}, "reason": {"test order"}, "confirm": {"yes"}}
	require.Equal(s.t, http.StatusSeeOther, post(s.pages, form).Code)
}

func TestResendIsOfferedOnlyIfItCanAct(t *testing.T) {
	for _, test := range []struct{ name, change, wantReason string }{
		{
			name:       "the type is gone",
			change:     `UPDATE outlog_consumers SET types = '["Paid"]'`,
			wantReason: "does not receive the type Placed",
		},
		{
			name:       "the consumer has endings",
			change:     `UPDATE outlog_consumers SET has_endings = 1`,
			wantReason: "with Then or OnDead",
		},
		{
			name:       "the consumer has Apply routes",
			change:     `UPDATE outlog_consumers SET resendable = 0`,
			wantReason: "applies events in the database",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := startSender(t)
			db := s.node.Store().Engine()
			event := s.deliver("1")
			paths := []string{"/status/event/" + event.ID, shopConsumerPath + "?state=delivered"}
			for _, path := range paths {
				require.Contains(t, s.page(path), resendButton, path)
			}

			s.exec(test.change)

			for _, path := range paths {
				require.NotContains(t, s.page(path), resendButton, path)
			}
			explanation, err := admin.ExplainEvent(t.Context(), db, event.ID)
			require.NoError(t, err)
			require.Empty(t, explanation.Consumers[0].Explanation.Advice())

			question := post(s.pages, url.Values{"do": {"resend"}, "consumer": {shopConsumer}, "event": {event.ID}})
			require.Contains(t, question.Body.String(), test.wantReason)
			_, err = admin.Resend(t.Context(), db, shopConsumer, event.ID, "")
			require.ErrorIs(t, err, admin.ErrResend)
			require.ErrorContains(t, err, test.wantReason)
		})
	}
}

func TestRetryOfEventsWhoseTypeIsGone(t *testing.T) {
	s := startSender(t)
	s.isBroken.Store(true)
	event := appendDeadEvent(t, s.node, "1")
	const groupButton = "Retry…"
	require.Contains(t, s.page(shopConsumerPath), groupButton)

	require.NoError(t, s.node.Update(t.Context(), func(tx *store.Tx) error {
		return parked.Queue{Consumer: shopConsumer}.SetAside(t.Context(), tx, "Placed", []int64{event.Position})
	}))
	retryAll := url.Values{"do": {"redrive"}, "consumer": {shopConsumer}, "state": {"dead"}}

	t.Run("their group has no button", func(t *testing.T) {
		require.NotContains(t, s.page(shopConsumerPath), groupButton)
	})

	t.Run("a retry of all gives the reason and the step", func(t *testing.T) {
		question := post(s.pages, retryAll).Body.String()

		require.NotContains(t, question, "Nothing to do")
		require.Contains(t, question, "This leaves out 1 event whose type is no longer received. Add the type again")
	})

	t.Run("giving up all leaves out nothing", func(t *testing.T) {
		question := post(s.pages, url.Values{"do": {"discard"}, "consumer": {shopConsumer}}).Body.String()

		require.Contains(t, question, "Give up 1 event?")
		require.NotContains(t, question, "leaves out")
	})
}

func TestGiveUpAndResendAppearAsTheyHappened(t *testing.T) {
	s := startSender(t)
	s.isBroken.Store(true)
	event := appendDeadEvent(t, s.node, "1")

	s.act("discard", event.ID)
	s.isBroken.Store(false)
	s.act("resend", event.ID)

	eventPage := s.page("/status/event/" + event.ID)
	require.NotContains(t, eventPage, ">reset<")
	require.Regexp(t, `>resent</span>.*>gave up</span>.{0,80}test order`, eventPage)
	require.Regexp(t, `gave up <a href="./event/`+event.ID+`">`, s.page("/status/history"))
}

func TestHistoryLinksOnlyToConsumersThatExist(t *testing.T) {
	s := startSender(t)
	s.deliver("1")
	s.exec(`INSERT INTO outlog_attempts (consumer, outcome, error, at) VALUES ('crm', 'removed', '', 1), ('stock & co', 'paused', '', 2)`)

	history := s.page("/status/history")

	require.Contains(t, history, ">crm</td>")
	require.Contains(t, history, ">stock &amp; co</a>")
	require.Contains(t, s.page("/status/consumer/crm"), "If it was removed, the history says")
}

func TestInvalidCorrectionIsExplained(t *testing.T) {
	_, pages, placed, _ := startShop(t)

	page := post(pages, url.Values{
		"do": {"correct"}, "consumer": {shopConsumer}, "event": {placed[2].ID}, "payload": {"{\n  qty: 2\n}"}, "confirm": {"yes"},
	}).Body.String()

	require.Contains(t, page, "the corrected payload is not valid JSON: line 2: invalid character")
	require.NotContains(t, page, "ContentType")
}

func TestSearchFindsWhatThePagesShow(t *testing.T) {
	n, pages, placed, _ := startShop(t)
	var order outbox.Appended
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		payload := []byte(`{"order_id":77001,"tags":["Placed", "by phone"]}`)
		appended, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "invoice", AggregateID: "1", Type: "Sent", Payload: payload})
		if err != nil {
			return err
		}
		order = appended[0]
		return nil
	}))
	_, err := admin.Correct(t.Context(), n.Store().Engine(), placed[2].ID, shopConsumer, []byte(`"oolong"`), "")
	require.NoError(t, err)

	for text, want := range map[string]string{
		`"order_id": 77001`:   order.ID,
		`"Placed","by phone"`: order.ID,
		"Placed":              order.ID, // It is a type too.
		"Pla*":                placed[0].ID,
		"Oolong":              placed[2].ID,
	} {
		t.Run(text, func(t *testing.T) {
			_, page := get(t, pages, "/status/find?q="+url.QueryEscape(text))

			require.Contains(t, page, want)
		})
	}

	t.Run("a space between words counts", func(t *testing.T) {
		response, _ := get(t, pages, "/status/find?q="+url.QueryEscape(`,"byphone"`))

		require.Equal(t, http.StatusNotFound, response.StatusCode)
	})
}

func TestSearchWithoutAResultContinuesByItself(t *testing.T) {
	render := func(query url.Values) string {
		var page strings.Builder
		data := &findPage{Query: query, NextQuery: "before=7&text=tea", Percent: 40}
		require.NoError(t, templates().ExecuteTemplate(&page, "find", view{Name: "find", Root: "./", Now: time.Now(), Page: data}))
		return page.String()
	}
	const refresh = `<meta http-equiv="refresh" content="0; url=./find?before=7&amp;text=tea">`

	require.Contains(t, render(url.Values{}), refresh)
	require.Contains(t, render(url.Values{}), "40% searched")
	require.NotContains(t, render(url.Values{"stop": {""}}), "http-equiv")
}
