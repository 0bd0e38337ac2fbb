package mask

import (
	"encoding/base64"
	"html"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMask(t *testing.T) {
	const key = "k3y/<with>+odd&signs"
	m := New([]string{"Bearer " + key, "https://hooks.example/services/T0K3N-in-path?code=in-the-query", "1", "abcdefgh", "efghijkl",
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
		require.Equal(t, want, m.Apply(text))
	}
}

func TestEscapedSecretsAreMasked(t *testing.T) {
	m := New([]string{"AbCd/EfGh+IjKl0123==", `Passwört"'&😀-2026`})
	for _, echoed := range []string{
		`AbCd/EfGh%2BIjKl0123%3D%3D`, `AbCd%2fEfGh%2bIjKl0123==`, `AbCd\/EfGh\u002BIjKl0123==`,
		`Passw\u00f6rt\"'\u0026\ud83d\ude00-2026`, `Passw&ouml;rt&quot;&#x27;&amp;😀-2026`,
	} {
		require.Equal(t, "a [secret] b", m.Apply("a "+echoed+" b"))
	}
}

func TestHugeSecretIsNotCompiledForShortTexts(t *testing.T) {
	secret := strings.Repeat("a/", 10_000)

	allocations := testing.AllocsPerRun(1, func() { New([]string{secret}).Apply("https://crm.example") })

	require.Less(t, allocations, 100.0)
}
