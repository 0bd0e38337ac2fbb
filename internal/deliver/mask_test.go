package deliver

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/webhook"
)

// TestNoPartOfASecretIsKept, wherever the answer is cut. The secrets are capital letters, and
// nothing else in the answer is.
func TestNoPartOfASecretIsKept(t *testing.T) {
	const configured, inPath, inHeader = "QWERTYUIOPASDF", "ZXCVBNMLKJHGFDSAQ", "MNBVCXZASDFG"
	answers := make(chan string, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, <-answers, http.StatusNotFound) }))
	defer srv.Close()
	c := open(t, Spec{To: &webhook.Webhook{URL: srv.URL + "/" + inPath, Headers: map[string]string{"X-Api-Key": inHeader}}, KnownSecrets: []string{configured}})
	known := c.sender.Sender.(kind.SecretHolder).Secrets()
	generated := known[slices.IndexFunc(known, func(s string) bool { return strings.HasPrefix(s, mask.SigningPrefix) })]
	secrets := []string{configured, inPath, inHeader, generated}
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		var answer strings.Builder
		for range 1 + random.IntN(200) {
			fmt.Fprint(&answer, strings.Repeat("x", random.IntN(40)), secrets[random.IntN(len(secrets))])
		}
		answers <- answer.String()
		r := c.sendUnlogged(t.Context(), event)
		require.Contains(t, r.Response, "[secret]")
		require.NotRegexp(t, "[A-Z]", r.Response)
	}
}
