package deliver

import (
	"encoding/base64"
	"fmt"
	"html"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMask(t *testing.T) {
	const key = "k3y/<with>+odd&signs"
	m := newMask([]string{"Bearer " + key, "https://hooks.example/services/T0K3N-in-path?code=in-the-query", "1", "abcdefgh", "efghijkl",
		"Basic " + base64.StdEncoding.EncodeToString([]byte("ada:correct-horse"))})
	for text, want := range map[string]string{
		"bad header Bearer " + key:                              "bad header [secret]",
		"unknown key " + key + ".":                              "unknown key [secret].",
		"<p>" + html.EscapeString(key):                          "<p>[secret]",
		"?key=" + url.QueryEscape(key):                          "?key=[secret]",
		`"k3y\/\u003cwith\u003e+odd\u0026signs"`:                `"[secret]"`,
		`"k3y\/<with>+odd&signs"`:                               `"[secret]"`,
		"Cannot POST /services/T0K3N-in-path?code=in-the-query": "Cannot POST [secret]",
		"no hook T0K3N-in-path at hooks.example":                "no hook [secret] at hooks.example",
		"wrong password correct-horse":                          "wrong password [secret]",
		"abcdefghijkl, abcdefgh":                                "[secret], [secret]",
		"order 1 of Bearer Ltd":                                 "order 1 of Bearer Ltd",
	} {
		require.Equal(t, want, m.apply(text))
	}
}

// TestNoPartOfASecretIsKept, wherever the answer is cut. The secrets are capital letters, and
// nothing else in the answer is.
func TestNoPartOfASecretIsKept(t *testing.T) {
	const configured, inPath, inHeader = "QWERTYUIOPASDF", "ZXCVBNMLKJHGFDSAQ", "MNBVCXZASDFG"
	answers := make(chan string, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, <-answers, http.StatusNotFound) }))
	defer srv.Close()
	c := open(t, Spec{To: &Webhook{URL: srv.URL + "/" + inPath, Headers: map[string]string{"X-Api-Key": inHeader}}, Known: []string{configured}})
	secrets := []string{configured, inPath, inHeader, c.link.Sender.(*hook).keys[0].Reveal()}
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		var answer strings.Builder
		for range 1 + random.IntN(200) {
			fmt.Fprint(&answer, strings.Repeat("x", random.IntN(40)), secrets[random.IntN(len(secrets))])
		}
		answers <- answer.String()
		r := c.send(t.Context(), event)
		require.Contains(t, r.Answer, masked)
		require.NotRegexp(t, "[A-Z]", r.Answer)
	}
}
