package fleet

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestToken(t *testing.T) {
	want := Token{Site: "shop-042", URL: "wss://hq.example/hub/", Secret: "TOPSECRET", Pin: "abc"}
	text := want.Reveal()
	got, err := ParseToken(" " + text[:40] + "\r\n" + text[40:] + "\n")
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.NotContains(t, fmt.Sprintf("%v %+v", got, &got), "TOPSECRET")
	require.Equal(t, `open [a join token]: "[a join token]" in outlog1.db`, HideTokens(fmt.Sprintf("open %s: %q in outlog1.db", text, text[:90])))

	for i := range len(text) {
		_, err := ParseToken(text[:i])
		require.Equal(t, ErrToken, err, "cut after %d bytes", i)
	}
	for _, bad := range []Token{{"*", want.URL, "s", ""}, {"a", "ws://hq.example", "s", ""}, {"a", want.URL, "", ""}} {
		_, err := ParseToken(bad.Reveal())
		require.Equal(t, ErrToken, err)
	}
}

func TestCheckURL(t *testing.T) {
	for _, good := range []string{"wss://hq.example", "wss://[2001:db8::1]:8443/hub/", "ws://127.0.0.1:8080"} {
		require.NoError(t, CheckURL(good))
	}
	for _, bad := range []string{"", "hq.example:8443", "https://hq.example", "wss://:8443", "wss://0.0.0.0:8443", "ws://hq.example", "wss://a,wss://b", "wss://u:hunter2@hq.example"} {
		err := CheckURL(bad)
		require.ErrorIs(t, err, ErrURL, bad)
		require.NotContains(t, err.Error(), "hunter2")
	}
}
