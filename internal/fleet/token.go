package fleet

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"strings"
)

// Token is a join token. It has everything that a site needs to connect to headquarters' own hub.
type Token struct {
	Site   string `json:"site"`
	URL    string `json:"url"`
	Secret string `json:"secret"`

	// Pin identifies the hub's TLS key. If it is empty, a certificate authority vouches for the
	// server.
	Pin string `json:"pin,omitempty"`
}

const tokenPrefix = "outlog1."

// ErrToken is returned by ParseToken for an invalid token; the caller should copy the token again.
var ErrToken = errors.New("not a complete join token; copy the whole line that `outlog sites add` printed")

// ErrURL is returned by CheckURL; the caller should give the hub's public address.
var ErrURL = errors.New("invalid hub URL")

// Reveal returns the token as the text that ParseToken reads. The text contains the secret.
func (t Token) Reveal() string {
	text, _ := json.Marshal(t) // Strings always encode.
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(text)
}

// String describes the token without its secret.
func (t Token) String() string { return "token of " + t.Site + " for " + t.URL }

// DescribeConnection says where the site connects, and how it verifies the server.
func (t Token) DescribeConnection() string {
	if t.Pin == "" {
		return t.URL + ", without a pin"
	}
	return t.URL + ", pinned to the hub's key"
}

// tokenPattern matches an encoded token, even a truncated one. The token's JSON always begins
// with {" and a letter, which is eyJ in base64.
var tokenPattern = regexp.MustCompile(regexp.QuoteMeta(tokenPrefix) + `eyJ[\w-]*`)

// HideTokens replaces each token in a text. Errors quote names, paths and arguments, and a user
// may have pasted a token in place of any of them.
func HideTokens(text string) string { return tokenPattern.ReplaceAllString(text, "[a join token]") }

// ParseToken reads a token. Its error never quotes the text.
func ParseToken(text string) (t Token, err error) {
	text = strings.Join(strings.Fields(text), "") // Mail programs wrap long lines.
	encoded, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok {
		return Token{}, ErrToken
	}

	data, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil {
		return Token{}, ErrToken
	}
	if err := json.Unmarshal(data, &t); err != nil {
		return Token{}, ErrToken
	}

	isValid := SitePattern.MatchString(t.Site) && t.Secret != "" && CheckURL(t.URL) == nil
	if !isValid {
		return Token{}, ErrToken
	}
	return t, nil
}

// CheckURL returns ErrURL unless a site may send its secret to this address: wss://, or ws://
// on loopback.
func CheckURL(address string) error {
	u, err := url.Parse(address)
	isSafeToQuote := err == nil && !strings.Contains(address, "@") // Otherwise it may have a password.
	if !isSafeToQuote {
		return fmt.Errorf("%w; write wss://host:port, without credentials", ErrURL)
	}

	ip, _ := netip.ParseAddr(u.Hostname()) // For a DNS name, ip is neither unspecified nor loopback.
	isURLList := strings.Contains(address, ",")
	namesOneHost := u.Hostname() != "" && !ip.IsUnspecified() && !isURLList
	isWebSocket := u.Scheme == "wss" || u.Scheme == "ws"
	if !namesOneHost || !isWebSocket {
		return fmt.Errorf("%w %q; write the address at which sites reach the hub, such as wss://hq.example:8443",
			ErrURL, address)
	}

	isLoopback := ip.IsLoopback() || u.Hostname() == "localhost"
	if u.Scheme == "ws" && !isLoopback {
		return fmt.Errorf("%w %q: ws:// would send the site's secret unencrypted; write wss://", ErrURL, address)
	}
	return nil
}
