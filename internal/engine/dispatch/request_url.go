package dispatch

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// The errors of net/http quote the request's URL, whose path or query often has a key. A handler's error is stored,
// logged and sent in alarms, so it keeps only the scheme and the host. A URL that the handler itself has put into its
// error stays.

// quotedRequest matches the text of a *url.Error, which is all that is left of it after %v. It captures the
// operation, the quoted URL and what follows. The second form is that of a URL without a scheme.
var quotedRequest = regexp.MustCompile(
	`\b(Get|Head|Post|Put|Patch|Delete|Options|Connect|Trace|parse) ` +
		`(?:("[^"/]*://(?:[^"\\]|\\.)*")(: )|("(?:[^"\\]|\\.)*")(: unsupported protocol scheme))`)

// withoutRequestURLs shortens the URLs of all *url.Error texts in a message.
func withoutRequestURLs(message string) string {
	return quotedRequest.ReplaceAllStringFunc(message, func(match string) string {
		parts := quotedRequest.FindStringSubmatch(match)
		address, _ := strconv.Unquote(parts[2] + parts[4]) // If that fails, nothing of the URL stays.
		return parts[1] + " " + strconv.Quote(originOf(address)) + parts[3] + parts[5]
	})
}

// withoutURLOf shortens one error's URL in a message, whatever its operation and form.
func withoutURLOf(request *url.Error, message string) string {
	prefix := request.Op + " "
	return strings.ReplaceAll(message, prefix+strconv.Quote(request.URL), prefix+strconv.Quote(originOf(request.URL)))
}

// originOf returns the scheme and host of a URL, which need not be valid.
func originOf(address string) string {
	scheme, rest, hasScheme := strings.Cut(address, "://")
	if !hasScheme || strings.ContainsAny(scheme, "/?#") {
		scheme, rest = "", address
	} else {
		scheme += "://"
	}

	if end := strings.IndexAny(rest, "/?#"); end >= 0 {
		rest = rest[:end]
	}
	return scheme + rest[strings.LastIndexByte(rest, '@')+1:]
}
