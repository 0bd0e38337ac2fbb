package console

import (
	"cmp"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

func appendInvoice(t *testing.T, n *node.Node, id, text string) (eventID string) {
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		events, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "invoice", AggregateID: id, Type: "Sent", Data: text})
		if err != nil {
			return err
		}
		eventID = events[0].ID
		return nil
	}))
	return eventID
}

func TestFind(t *testing.T) {
	n, pages, _, _ := startShop(t)
	fourth := appendInvoice(t, n, "other", "for Ame\u0301lie")
	withID := appendInvoice(t, n, "77", "for Zoë")
	withText := appendInvoice(t, n, "third", "for customer 77")

	t.Run("a number is no position", func(t *testing.T) {
		response, page := get(t, pages, "/status/find?q=4")

		require.Equal(t, http.StatusNotFound, response.StatusCode)
		require.NotContains(t, page, fourth)
	})

	t.Run("a number is searched for in ids and texts", func(t *testing.T) {
		_, page := get(t, pages, "/status/find?q=77")

		require.Regexp(t, "(?s)With this id.*"+withID+".*Other events.*"+withText, page)
	})

	t.Run("a number is not searched for in the headers of an import", func(t *testing.T) {
		imported := outbox.Event{AggregateType: "invoice", AggregateID: "x", Type: "Sent", Data: "",
			Headers: map[string]string{outbox.SourceRow: "9055", "customer": "9066"}}
		require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
			_, err := n.Append(t.Context(), tx, imported)
			return err
		}))

		byRow, _ := get(t, pages, "/status/find?q=9055")
		byCustomer, _ := get(t, pages, "/status/find?q=9066")

		require.Equal(t, http.StatusNotFound, byRow.StatusCode)
		require.Equal(t, http.StatusOK, byCustomer.StatusCode)
	})

	t.Run("a single hit links to the other matches", func(t *testing.T) {
		response, _ := get(t, pages, "/status/find?q=other")
		_, page := get(t, pages, "/status/"+response.Header.Get("Location"))

		require.Contains(t, page, fourth)
		require.Contains(t, page, `href="./../find?text=other"`)
	})

	t.Run("an accent matches in both of its forms", func(t *testing.T) {
		for text, want := range map[string]string{"Am\u00e9lie": fourth, "ZOE\u0308": withID} {
			_, page := get(t, pages, "/status/find?q="+url.QueryEscape(text))

			require.Contains(t, page, want, text)
		}
	})
}

func TestInlineCode(t *testing.T) {
	require.EqualValues(t, "run <code>outlog &lt;x&gt;</code>, and keep a single ` too",
		renderInlineCode("run `outlog <x>`, and keep a single ` too"))
}

func TestFindDelayedEvents(t *testing.T) {
	n, pages, _, _ := startShop(t)
	const reminders = 260 // more than one read, and than one page
	var first string
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		for i := range reminders {
			appended, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "trial", AggregateID: fmt.Sprint("t", i),
				Type: "TrialEnds", Data: fmt.Sprintf("user%d@example.com", i), NotBefore: time.Now().Add(time.Hour)})
			if err != nil {
				return err
			}
			first = cmp.Or(first, appended[0].ID)
		}
		_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "trial", AggregateID: "t1", Type: "Paid", Data: 1, Supersedes: true})
		return err
	}))

	_, pending := get(t, pages, "/status/find?q=USER0@")
	require.Regexp(t, "(?s)"+first+".*>delayed<", pending)
	_, cancelled := get(t, pages, "/status/find?q=user1@")
	require.Contains(t, cancelled, ">cancelled<")
	_, outsideThePeriod := get(t, pages, "/status/find?type=Trial*&until=1h")
	require.Contains(t, outsideThePeriod, "Nothing found")

	var listed int
	for query := "type=Trial*"; query != ""; {
		_, page := get(t, pages, "/status/find?"+query)
		listed += strings.Count(page, ">TrialEnds<")
		query = html.UnescapeString(regexp.MustCompile(`before=[^"]*`).FindString(page))
	}
	require.Equal(t, reminders, listed)
}
