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
	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/placeholder"
)

// address is a URL whose path and query may have placeholders.
type address struct {
	origin url.URL // without path and query
	// The parts are escaped as they are sent. Each parameter has its name and its value.
	segments, parameters []part
}

// part is a segment of a path, or a parameter of a query.
type part struct {
	placeholder.Template
	shown placeholder.Template // without the text that may be a secret
}

// secretParameter matches a parameter whose value is a secret at any length.
var secretParameter = regexp.MustCompile(`(?i)^[^=]*(auth|code|key|pass|pw|secret|sig|token)[^=]*=`)

// parseAddress also returns the URL with a word in place of each placeholder, for its other checks.
func parseAddress(text string) (a address, plain string, err error) {
	whole, mark := placeholder.Parse(text), "x"+rand.Text() // package url would escape the braces
	plain = strings.Join(whole.Texts, mark)
	u, err := url.Parse(plain)
	if err != nil {
		return a, plain, nil // newHTTPClient reports it
	}
	if strings.Count(u.EscapedPath()+u.RawQuery, mark) != len(whole.Names) {
		return a, plain, kind.Wrong("webhook", "a placeholder is allowed only in the path and the query")
	}
	a.origin = url.URL{Scheme: u.Scheme, Host: u.Host, ForceQuery: u.ForceQuery}
	take := func(text string, secretFrom int) (p part) {
		p.Texts = strings.Split(text, mark)
		p.Names, whole.Names = whole.Names[:len(p.Texts)-1], whole.Names[len(p.Texts)-1:]
		p.shown = placeholder.Template{Texts: slices.Clone(p.Texts), Names: p.Names}
		for i, fixed := range p.Texts {
			if value := fixed[secretFrom:]; len(value) >= mask.ShortestToken || value != "" && secretParameter.MatchString(text) {
				p.shown.Texts[i] = fixed[:secretFrom] + mask.Masked
			}
			secretFrom = 0
		}
		return p
	}
	for segment := range strings.SplitSeq(u.EscapedPath(), "/") {
		a.segments = append(a.segments, take(segment, 0))
	}
	for parameter := range strings.SplitSeq(u.RawQuery, "&") {
		if name, _, _ := strings.Cut(parameter, "="); strings.Contains(name, mark) {
			return a, plain, kind.Wrong("webhook", "a placeholder in the query must be a parameter's value, as in ?id={aggregate_id}")
		}
		a.parameters = append(a.parameters, take(parameter, strings.Index(parameter, "=")+1))
	}
	return a, plain, nil
}

// fill returns the URL for an event, and the same URL as people may see it.
func (a address) fill(e kind.Event) (u *url.URL, shown string, err error) {
	for _, segment := range a.segments {
		if err := segment.checkInPath(e); err != nil {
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

func join(parts []part, separator string, e kind.Event) (sent, shown string) {
	for _, p := range parts {
		sent, shown = sent+separator+p.Fill(e, placeholder.URL), shown+separator+p.shown.Fill(e, placeholder.URL)
	}
	return sent[len(separator):], shown[len(separator):]
}

// checkInPath refuses the values that would lead to another resource, however they are encoded. Servers
// such as nginx decode a slash before they resolve the dots.
func (p part) checkInPath(e kind.Event) error {
	if len(p.Names) == 0 {
		return nil
	}
	for _, name := range p.Names {
		if strings.Trim(placeholder.Value(e, name), `/\`) == "" {
			return fmt.Errorf("%s is empty or only slashes, which would leave out a part of the path", name)
		}
	}
	segment, _ := url.PathUnescape(p.Fill(e, placeholder.URL)) // fill reports the error
	for piece := range strings.FieldsFuncSeq(segment, func(r rune) bool { return r == '/' || r == '\\' }) {
		if piece, _, _ = strings.Cut(piece, ";"); piece == "." || piece == ".." {
			return fmt.Errorf("%s has . or .. as a segment, which would change the path", p.Names[0])
		}
	}
	return nil
}
