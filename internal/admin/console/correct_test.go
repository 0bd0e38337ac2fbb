package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

func TestFormRefusesAPayloadThatItWouldChange(t *testing.T) {
	n, pages, _, _ := startShop(t)

	for payload, wantStatus := range map[string]int{
		"M\xfcller":      http.StatusBadRequest,
		"a,b\r\n1,2\r\n": http.StatusBadRequest,
		"a,b\n1,2\n":     http.StatusOK,
	} {
		var id string
		require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
			event := outbox.Event{AggregateType: "file", AggregateID: "1", Type: "Sent", ContentType: "text/csv", Payload: []byte(payload)}
			appended, err := n.Append(t.Context(), tx, event)
			if err != nil {
				return err
			}
			id = appended[0].ID
			return nil
		}))

		response := post(pages, url.Values{"do": {"correct"}, "consumer": {"stock & co"}, "event": {id}})

		require.Equal(t, wantStatus, response.Code, payload)
	}
}

func TestCorrectionDuringAnAttemptKeepsItsText(t *testing.T) {
	var hasFailed atomic.Bool
	retried := make(chan string, 1)
	failThenHang := func(_ context.Context, e consumer.Event[string]) error {
		if !hasFailed.Swap(true) {
			return errors.New("no tea")
		}
		retried <- e.ID
		<-t.Context().Done()
		return nil
	}
	n, pages := startConsumer(t, consumer.Do("Placed", failThenHang))
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: "green"})
		return err
	}))
	id := testkit.Receive(t, retried)

	response := post(pages, url.Values{
		"do": {"correct"}, "consumer": {"stock & co"}, "event": {id}, "payload": {"12345"}, "confirm": {"yes"},
	})

	require.Equal(t, http.StatusUnprocessableEntity, response.Code)
	require.Contains(t, response.Body.String(), "an attempt is running")
	require.Contains(t, response.Body.String(), "12345")
}
