package console

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// TestOneSearchBox finds text whatever its case and escaping, and the event's page shows it as it was found.
func TestOneSearchBox(t *testing.T) {
	n, pages, _, _ := startShop(t)
	var id string
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		events, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "invoice", AggregateID: "Shop-7", Type: "Sent",
			Payload: []byte(`{"to":"Zo\u00eb M\u00fcller \ud83d\ude00","no":"2026\/0042","path":"a\\u0041","says":"\"hi\""}`)})
		if err == nil {
			id = events[0].ID
		}
		return err
	}))
	for _, text := range []string{"MÜLLER 😀", "2026/0042", `M\u00fcller`, "shop-7", `"hi"`, `a\u0041`} {
		_, page := get(t, pages, "/status/find?q="+url.QueryEscape(text))
		require.Contains(t, page, id, text)
	}
	resp, _ := get(t, pages, "/status/find?q=aA%22")
	require.Equal(t, http.StatusNotFound, resp.StatusCode)
	_, page := get(t, pages, "/status/event/"+id)
	require.Contains(t, page, "Zoë Müller 😀")
}

// TestDeliveriesAreFiltered, and the buttons act on what the filters show.
func TestDeliveriesAreFiltered(t *testing.T) {
	n, pages, placed, _ := startShop(t)
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `UPDATE outlog_parked SET status = 422 WHERE position = ?`, placed[2].Position)
		return err
	}))
	listed := func(query string) int {
		resp, page := get(t, pages, "/status/deliveries?"+query)
		require.Equal(t, http.StatusOK, resp.StatusCode, query)
		return strings.Count(page, `href="./event/`)
	}
	for query, want := range map[string]int{"": 2, "state=waiting": 1, "state=failing": 0, "status=4xx": 1, "status=500": 0, "type=Pla*": 2, "type=Paid": 0,
		"since=1h": 2, "until=1h": 0, "target=stock+%26+co": 2, "skip=1": 1, "state=delivered": 0} {
		require.Equal(t, want, listed(query), query)
	}
	resp, _ := get(t, pages, "/status/deliveries?status=bad")
	require.Equal(t, http.StatusBadRequest, resp.StatusCode)

	asked := post(pages, url.Values{"do": {"discard"}, "filters": {"status=4xx"}}).Body.String()
	require.Contains(t, asked, "Give up 1 delivery?")
	form := hiddenFields(asked)
	form.Set("reason", "a test")
	require.Contains(t, post(pages, form).Header().Get("Location"), "deliveries?status=4xx&done=")
	require.Equal(t, []int{1, 0}, []int{listed(""), listed("status=422")})
}
