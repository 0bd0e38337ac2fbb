package main

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/store"
)

const formType = "application/x-www-form-urlencoded"

func postForm(key, body string) string {
	return url.Values{"do": {"post"}, "key": {key}, "author_id": {"star"}, "body": {body}}.Encode()
}

func (f *feedFixture) fanOuts(t *testing.T) []fanOutProgress {
	fanOuts, err := f.feed.latestFanOuts(t.Context())
	require.NoError(t, err)
	return fanOuts
}

func TestFormThatIsSentTwicePostsOnce(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)
	key := f.feed.Store().NewID()

	for range 2 {
		status, _ := f.send(t, "POST", "/", formType, postForm(key, "hello"))
		require.Equal(t, http.StatusOK, status)
	}
	_, edited := f.send(t, "POST", "/", formType, postForm(key, "hello again"))

	require.Len(t, f.fanOuts(t), 1)
	require.Contains(t, edited, "has already sent another post")
	require.NotContains(t, edited, key, "the form gets a new key")
}

func TestBadFormNamesItsFieldAndStoresNothing(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)

	for field, form := range map[string]string{
		"Body":     postForm(f.feed.Store().NewID(), "\xff"),
		"key":      postForm("not an id", "hello"),
		"Author":   "do=fans&author_id=a+b",
		"User":     "do=follow&followee=star&user=",
		"Followee": "do=follow&followee=reader",
		"do":       "",
	} {
		t.Run(field, func(t *testing.T) {
			_, page := f.send(t, "POST", "/", formType, form)
			require.Contains(t, page, "Not done: "+field+" ")
		})
	}
	require.Empty(t, f.fanOuts(t))
}

func TestPageShowsTheProgressOfAFanOut(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t) // A page has three followers.
	followers := f.addFollowers(t, "star", 10)
	f.feed.afterPage = func(_ context.Context, _ *store.Tx, page pageCursor) error {
		if isThirdPage := page.After == followers[5]; isThirdPage {
			return consumer.Permanent(context.Canceled)
		}
		return nil
	}

	f.post(t, "star")
	require.NoError(t, f.feed.Drain(t.Context()))
	_, page := f.send(t, "GET", "/", "", "")

	require.Contains(t, page, "Stopped. Pages so far: 2, with 6 followers")
	require.Contains(t, page, "dead: context canceled")
}

func TestPageShowsThatAFanOutWasDiscarded(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)
	f.feed.afterPage = func(context.Context, *store.Tx, pageCursor) error { return consumer.Permanent(context.Canceled) }
	f.post(t, "star")
	require.NoError(t, f.feed.Drain(t.Context()))

	status, response := f.send(t, "POST", "/outlog/status/act", formType,
		"do=discard&confirm=yes&reason=spam&consumer="+consumerName)
	require.Equal(t, http.StatusOK, status, response)
	_, page := f.send(t, "GET", "/", "", "")

	require.Contains(t, page, "Given up after 0 followers")
}

func TestOperatorsEndpoints(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)

	for _, path := range []string{"/outlog/healthz", "/outlog/metrics", "/outlog/status"} {
		status, _ := f.send(t, "GET", path, "", "")
		require.Equal(t, http.StatusOK, status, path)
	}
}

func TestButtonForFollowersKeepsATypedPost(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)

	_, page := f.send(t, "POST", "/", formType, "do=fans&author_id=star&body=half+a+thought")

	require.Contains(t, page, "half a thought</textarea>")
	require.Contains(t, page, "made-up followers")
}

func TestFormIgnoresSpacesAroundAName(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)

	_, page := f.send(t, "POST", "/?user=ada+", formType, "do=follow&followee=+bob+")

	require.Contains(t, page, "ada follows bob.")
}

func TestPostIsLimitedInCharacters(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)
	longest := strings.Repeat("語", maxPostCharacters)

	status, _ := f.send(t, "POST", "/", formType, postForm(f.feed.Store().NewID(), longest))
	_, refused := f.send(t, "POST", "/", formType, postForm(f.feed.Store().NewID(), longest+longest))

	require.Equal(t, http.StatusOK, status)
	require.Len(t, f.fanOuts(t), 1)
	require.Contains(t, refused, "Not done: Body")
	require.Contains(t, refused, longest+longest+"</textarea>")
}

func TestFollowActsForTheTypedUser(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)

	_, page := f.send(t, "POST", "/?user=ada", formType, "do=follow&followee=star&user=bob")
	_, previous := f.send(t, "GET", "/?user=ada", "", "")

	require.Contains(t, page, "bob follows star.")
	require.Contains(t, previous, "ada does not follow star.")
}

func TestPageListsWhomTheUserFollows(t *testing.T) {
	t.Parallel()
	f := newServedFeed(t)
	for _, form := range []string{"user=ada&followee=bob", "user=ada&followee=cleo", "user=dan&followee=eve"} {
		f.send(t, "POST", "/", formType, "do=follow&"+form)
	}

	_, page := f.send(t, "POST", "/?user=ada", formType, "do=unfollow&followee=bob")

	require.Contains(t, page, `aria-label="Unfollow cleo"`)
	require.NotContains(t, page, `aria-label="Unfollow bob"`)
	require.NotContains(t, page, `aria-label="Unfollow eve"`)
}
