package console

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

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
	n, pages, placed, _ := startShop(t)
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		const rerun = `UPDATE outlog_parked SET state = 'running', failing_since = failed_at WHERE position = ?`
		_, err := tx.ExecContext(t.Context(), rerun, placed[2].Position)
		return err
	}))

	response := post(pages, url.Values{
		"do": {"correct"}, "consumer": {"stock & co"}, "event": {placed[2].ID}, "payload": {"12345"}, "confirm": {"yes"},
	})

	require.Equal(t, http.StatusUnprocessableEntity, response.Code)
	require.Contains(t, response.Body.String(), "an attempt is running")
	require.Contains(t, response.Body.String(), "12345")
}
