package webhook

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
)

// doubts are warnings about settings.
type doubts []*kind.SettingError

func (d *doubts) warn(key, format string, args ...any) {
	*d = append(*d, &kind.SettingError{Key: key, Text: fmt.Sprintf(format, args...)})
}

// Doubts returns warnings about settings that are valid, but probably not what was meant. types are the target's.
func (w *Webhook) Doubts(types []string) []*kind.SettingError {
	var d doubts
	d.ofURLs(w)
	for _, name := range slices.Sorted(maps.Keys(w.Headers)) {
		if !IsSecretHeader(name) {
			d.ofBraces("headers."+name, w.Headers[name])
		}
	}
	d.ofUnusedEntries("webhook", w.URLs, types)
	d.ofUnusedEntries("method", w.Methods, types)
	d.ofTypesWithoutURL(w, types)
	if x, _ := parseSuccess(w.Success); x != nil && acceptsFailure(x, nil) {
		d.warn("success", "it accepts an empty 500, so events are lost when the receiver fails; begin it with `.status < 300 and`")
	}
	return d
}

func (d *doubts) ofBraces(key, text string) {
	if name := placeholder.Unknown(text); name != "" && !strings.Contains(text, "$"+name) {
		d.warn(key, "%s is sent as typed; the placeholders are %s", name, placeholder.Valid)
	}
}

func (d *doubts) ofURLs(w *Webhook) {
	urls := w.urls()
	mayGetSlash := false
	for _, pattern := range slices.Sorted(maps.Keys(urls)) {
		key := w.urlKey(pattern)
		d.ofBraces(key, urls[pattern])
		a, _, _ := parseAddress(key, urls[pattern], nil) // Check reports the errors
		mayGetSlash = mayGetSlash || a.mayGetSlash()
	}
	if mayGetSlash && w.Slashes == "" {
		d.warn("webhook", "a slash in a placeholder's value is sent as %%2F, which Django and nginx decode, so an id such as alice/keys reaches another route; "+
			"set `slashes: refuse`, or `slashes: encode` if your ids have slashes and the receiver expects them")
	}
}

// ofUnusedEntries warns of the entries of a setting by type that the target's types leave out.
func (d *doubts) ofUnusedEntries(key string, entries map[string]string, types []string) {
	takes := typepattern.Matcher(types...)
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		if !strings.Contains(name, "*") && !takes(name) {
			d.warn(key, "the target's types leave out %q, so that entry has no effect; check its spelling", name)
		}
	}
}

// ofTypesWithoutURL warns of the target's types that no entry of webhook covers. An entry covers a
// pattern if it matches the pattern's text, because only its own * can match a * there.
func (d *doubts) ofTypesWithoutURL(w *Webhook, types []string) {
	urls := typepattern.NewTable(w.urls())
	if _, found := urls.Lookup(AnyType); !found && len(types) == 0 {
		d.warn("webhook", `an event whose type has no entry becomes dead; add the entry "*", or list the entries in types`)
	}
	for _, pattern := range types {
		if _, found := urls.Lookup(pattern); !found {
			d.warn("webhook", `no entry covers %q of the target's types, and an event without a URL becomes dead; add an entry, or narrow types`, pattern)
		}
	}
}
