package webhook

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
)

// address is a URL whose path and query may have placeholders.
type address struct {
	text   string  // It is the URL as it was configured.
	origin url.URL // It has no path and no query.

	// The parts are already escaped. Each parameter includes its name, as in "id={event_id}".
	segments, parameters []part

	// secrets are the literal pieces of the path and the query that contain a secret word. They
	// must be masked if a response quotes them.
	secrets        []string
	hasPlaceholder bool
}

// part is a segment of a path, or a parameter of a query.
type part struct {
	placeholder.Template
	shown placeholder.Template // It is Template with possible secrets masked.
}

// parseURLTemplate parses the URL of the setting settingKey. It also returns sampleURL, which
// has an ordinary word in place of each placeholder, so that the caller can validate it as a
// URL.
func parseAddress(key, text string, hidden hiddenWords) (a address, plain string, err error) {
	// Package url would escape braces, so a random marker stands in for each placeholder.
	whole := placeholder.Parse(text)
	mark := "x" + rand.Text()
	plain = strings.Join(whole.Texts, mark)
	origin := schemeAndHost.FindString(plain)
	plain = origin + escapeInvalid(plain[len(origin):])

	u, err := url.Parse(plain)
	if err != nil {
		return a, plain, nil // newHTTPClient reports it
	}
	if strings.Count(u.EscapedPath()+u.RawQuery, mark) != len(whole.Names) {
		return a, plain, kind.Wrong(key, "a placeholder is allowed only in the path and the query")
	}

	a.origin = url.URL{Scheme: u.Scheme, Host: u.Host, ForceQuery: u.ForceQuery}
	a.text = text
	a.hasPlaceholder = len(whole.Names) > 0

	// nextTemplate turns the markers in the next part of the URL back into placeholders.
	remainingNames := whole.Names
	take := func(text string) placeholder.Template {
		literals := strings.Split(text, mark)
		names := remainingNames[:len(literals)-1]
		remainingNames = remainingNames[len(names):]
		return placeholder.Template{Texts: literals, Names: names}
	}

	for segment := range strings.SplitSeq(u.EscapedPath(), "/") {
		t := take(segment)
		a.segments = append(a.segments, part{t, hidden.masked(t, false)})
	}

	for parameter := range strings.SplitSeq(u.RawQuery, "&") {
		if name, _, _ := strings.Cut(parameter, "="); strings.Contains(name, mark) {
			return a, plain, kind.Wrong(key,
				"a placeholder in the query must be a parameter's value, as in ?id={aggregate_id}")
		}
		t := take(parameter)
		a.parameters = append(a.parameters, part{t, hidden.maskedParameter(t)})
	}

	for stretch := range strings.SplitSeq(u.EscapedPath()+mark+u.RawQuery, mark) {
		if hidden.in(stretch) {
			a.secrets = append(a.secrets, stretch)
		}
	}
	return a, plain, nil
}

// escapeOrInvalid matches a percent escape, or a printable character that is invalid in a path
// or a query.
var escapeOrInvalid = regexp.MustCompile(`%[[:xdigit:]]{2}|[% "<>\\^{|}\x60[:^ascii:]]`)

// escapeInvalid percent-encodes the characters that are invalid in a URL, and keeps existing
// escapes. Package url cannot be left to do this: it sends invalid characters raw in a query,
// and it decodes the existing escapes of a path that has one.
func escapeInvalid(text string) string {
	return escapeOrInvalid.ReplaceAllStringFunc(text, func(found string) string {
		if isEscape := found[0] == '%' && len(found) > 1; isEscape {
			return found
		}
		return url.PathEscape(found)
	})
}

// mayGetSlash reports whether the path has a placeholder whose value can contain a slash.
func (a address) mayGetSlash() bool {
	for _, segment := range a.segments {
		if slices.ContainsFunc(segment.Names, func(name string) bool { return name != "event_id" }) {
			return true
		}
	}
	return false
}

// fill returns the URL for an event, and the same URL with secrets masked, for display. slashes
// is the value of Webhook.Slashes.
func (a address) fill(e kind.Event, slashes string) (u *url.URL, shown string, err error) {
	for _, segment := range a.segments {
		if err := segment.checkInPath(e, slashes); err != nil {
			return nil, "", err
		}
	}

	u = new(a.origin)
	var path, query string
	u.RawPath, path = join(a.segments, "/", e)
	u.RawQuery, query = join(a.parameters, "&", e)

	u.Path, err = url.PathUnescape(u.RawPath)
	if err != nil {
		return nil, "", errors.New("the path is not valid")
	}
	return u, u.Scheme + "://" + u.Host + path + strings.TrimSuffix("?"+query, "?"), nil
}

// fillAndJoin fills in the placeholders of parts and joins them, once for sending and once with
// secrets masked.
func join(parts []part, separator string, e kind.Event) (sent, shown string) {
	for _, p := range parts {
		sent += separator + p.Fill(e, placeholder.URL)
		shown += separator + p.shown.Fill(e, placeholder.URL)
	}
	return sent[len(separator):], shown[len(separator):]
}

// pathSeparators are the characters that a server may treat as the end of a path segment, even
// if they are percent-encoded.
const separators = `/\`

// checkPathValues rejects placeholder values that would make the path point to another
// resource. Escaping is not enough, because servers such as nginx decode slashes before they
// resolve ".." and merge adjacent slashes.
func (p part) checkInPath(e kind.Event, slashes string) error {
	if len(p.Names) == 0 {
		return nil
	}

	for _, name := range p.Names {
		value := placeholder.Value(e, name)
		switch {
		case strings.Trim(value, separators) == "":
			return fmt.Errorf("%s is empty or only slashes, which would leave out a part of the path", name)
		case strings.Trim(value, separators) != value:
			return fmt.Errorf(
				"%s begins or ends with a slash, so the receiver could take it for the value without that slash", name)
		case slashes == RefuseSlashes && strings.ContainsAny(value, separators):
			return fmt.Errorf("%s contains a slash, which the setting slashes refuses", name)
		}
	}

	segment, _ := url.PathUnescape(p.Fill(e, placeholder.URL)) // fill reports the error
	isSeparator := func(r rune) bool { return strings.ContainsRune(separators, r) }
	for piece := range strings.FieldsFuncSeq(segment, isSeparator) {
		piece, _, _ = strings.Cut(piece, ";") // A server may ignore path parameters, as in "..;x".
		if piece == "." || piece == ".." {
			return fmt.Errorf("%s has . or .. as a segment, which would change the path", p.Names[0])
		}
	}
	return nil
}
