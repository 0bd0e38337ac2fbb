package main

import (
	"context"
	"net/http"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/store"
)

const formType = "application/x-www-form-urlencoded"

func postForm(key, body string) string {
	return url.Values{"do": {"post"}, "key": {key}, "author_id": {"star"}, "body": {body}}.Encode()
}

func (r *rig) fanOuts(t *testing.T) []fanOutProgress {
	fanOuts, err := r.feed.latestFanOuts(t.Context())
	require.NoError(t, err)
	return fanOuts
}

func TestFormThatIsSentTwicePostsOnce(t *testing.T) {
	t.Parallel()
	do, r := client(t)
	key := r.feed.Store().NewID()

	for range 2 {
		status, _ := do("POST", "/", formType, postForm(key, "hello"))
		require.Equal(t, http.StatusOK, status)
	}
	_, edited := do("POST", "/", formType, postForm(key, "hello again"))

	require.Len(t, r.fanOuts(t), 1)
	require.Contains(t, edited, "has already sent another post")
	require.NotContains(t, edited, key, "the form gets a new key")
}

func TestBadFormNamesItsFieldAndStoresNothing(t *testing.T) {
	t.Parallel()
	do, r := client(t)

	for field, form := range map[string]string{
		"body":      postForm(r.feed.Store().NewID(), "\xff"),
		"key":       postForm("not an id", "hello"),
		"author_id": "do=fans&author_id=a+b",
		"followee":  "do=follow&followee=reader",
		"do":        "",
	} {
		t.Run(field, func(t *testing.T) {
			_, page := do("POST", "/", formType, form)
			require.Contains(t, page, "Not done: "+field)
		})
	}
	require.Empty(t, r.fanOuts(t))
}

func TestPageShowsTheProgressOfAFanOut(t *testing.T) {
	t.Parallel()
	do, r := client(t) // A page has three followers.
	followers := r.followers(t, "star", 10)
	r.feed.afterPage = func(_ context.Context, _ *store.Tx, page pageCursor) error {
		if isThirdPage := page.After == followers[5]; isThirdPage {
			return consumer.Permanent(context.Canceled)
		}
		return nil
	}

	r.post(t, "star")
	require.NoError(t, r.feed.Drain(t.Context()))
	_, page := do("GET", "/", "", "")

	require.Contains(t, page, "Stopped. Pages so far: 2, with 6 followers")
	require.Contains(t, page, "dead: context canceled")
}

func TestPageShowsThatAFanOutWasDiscarded(t *testing.T) {
	t.Parallel()
	do, r := client(t)
	r.feed.afterPage = func(context.Context, *store.Tx, pageCursor) error { return consumer.Permanent(context.Canceled) }
	r.post(t, "star")
	require.NoError(t, r.feed.Drain(t.Context()))

	status, response := do("POST", "/outlog/status/act", formType, "do=discard&confirm=yes&reason=spam&consumer="+consumerName)
	require.Equal(t, http.StatusOK, status, response)
	_, page := do("GET", "/", "", "")

	require.Contains(t, page, "Given up after 0 followers")
}

func TestOperatorsEndpoints(t *testing.T) {
	t.Parallel()
	do, _ := client(t)

	for _, path := range []string{"/outlog/healthz", "/outlog/metrics", "/outlog/status"} {
		status, _ := do("GET", path, "", "")
		require.Equal(t, http.StatusOK, status, path)
	}
}
