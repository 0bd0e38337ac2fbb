package settings

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"outlog/internal/deliver/kind"
)

// Setting is an effective value with its source, for `outlog config`. It never holds a secret.
type Setting struct {
	// Name is the key for run, such as deliver.crm.types, and the flag for serve.
	Name  string `json:"name"`
	Value any    `json:"value"`
	// Source is default, flag, environment, or FILE:LINE.
	Source string `json:"source"`
	// Environment is the variable that can set the value.
	Environment string `json:"environment,omitempty"`
}

// Settings lists the effective settings in the order of the table. For run, it leaves out the
// settings that have neither a value nor a default.
func (c *Config) Settings() (list []Setting) {
	for _, r := range Rows(c.service) {
		s, set := c.setting(r, r.name())
		s.Environment = r.Variable(c.service)
		switch {
		case c.service == Serve && r.Flag != "":
			s.Name = r.Flag
			s.Value = c.parsed(r)
		case c.service == Serve || r.Key == "" || !set:
			continue
		case r.Type == Destination && c.given[r.Key].value.shape != scalar:
			list = append(list, c.targetSettings(r.Key, r.TargetKeys)...)
			continue
		case r.Key == "dir" && s.Source == "default":
			s.Value = c.Redact(c.Dir)
		}
		list = append(list, s)
	}

	for _, t := range c.Targets {
		list = append(list, c.targetSettings(targetKey(t.Name, ""), targetKeys())...)
	}
	return list
}

// targetSettings lists the effective settings of a target, or of a Destination that is written
// like one. It returns nil unless the section selects exactly one kind of target.
func (c *Config) targetSettings(section string, keys []string) (list []Setting) {
	kinds := c.kindsOf(section)
	if len(kinds) != 1 {
		return nil
	}

	for _, r := range targetRows(kinds[0].Key, keys) {
		if s, set := c.setting(r, keyBelow(section, r.Key)); set {
			list = append(list, s)
		}
	}
	return list
}

// describeSetting returns a key's value as the user wrote it, or else its default. hasValue is
// false if there is neither.
func (c *Config) setting(r *Row, key string) (s Setting, set bool) {
	s = Setting{Name: key, Source: "default"}
	g := c.given[key]
	switch {
	case g == nil && r.Otherwise != "":
		s.Value = r.Otherwise
		return s, true
	case g == nil && r.Type == Bool:
		s.Value = false
		return s, true
	case g == nil:
		g = &given{value: &value{text: r.Default}}
	case g.by == "":
		s.Source = fmt.Sprintf("%s:%d", c.File, g.line)
	case strings.HasPrefix(g.by, "--"):
		s.Source = "flag"
	default:
		s.Source = "environment"
	}

	s.Value = r.shown(g.value, g.by == "")
	return s, !g.value.isEmpty()
}

// shown returns a value for `outlog config`, with its JSON type and without secrets.
func (r *Row) shown(v *value, inFile bool) any {
	switch {
	case v.shape == mapping:
		entries := map[string]any{}
		for _, p := range v.pairs {
			entries[p.key] = r.shown(p.value, inFile)
		}
		return entries
	case r.Type == Command && v.shape == scalar:
		words, _ := SplitWords(v.text)
		return words
	case v.shape == sequence || r.List:
		items := v.items
		if v.shape == scalar {
			items = []*value{v}
		}
		texts := []string{}
		for _, item := range items {
			texts = append(texts, r.hide(item.text, inFile))
		}
		return texts
	case r.Type == Bool:
		if b, err := parseBool(v.text); err == nil {
			return b
		}
	case r.Type == Int:
		if n, err := r.number(v.text); err == nil {
			return n
		}
	}
	return r.hide(v.text, inFile)
}

// hide removes secrets from the text of a value.
func (r *Row) hide(text string, inFile bool) string {
	switch {
	case text == "":
		return ""
	case r.Type == Secret && !inFile:
		return "(set)"
	case r.Type == Servers:
		return Hosts(text)
	case r.Type == Recipient, r.Type == Destination:
		if short, ok := shorten(text); ok {
			return short
		}
		program, _, hasArguments := strings.Cut(text, " ")
		host, _, hasPath := strings.Cut(program, "/")
		mayBeMistypedURL := hasPath && strings.Trim(host, ".") != "" && host[0] != '$'
		if mayBeMistypedURL {
			return "(not a URL)"
		}
		if hasArguments {
			return program + " ..."
		}
	}
	return text
}

// Hosts reduces a comma-separated list of URLs to their schemes and hosts. It hides an invalid
// URL completely, because a password may be anywhere in it.
func Hosts(text string) string {
	urls := strings.Split(text, ",")
	for i, url := range urls {
		short, _ := shorten(strings.TrimSpace(url))
		if !strings.HasSuffix(short, "://...") {
			short = strings.TrimSuffix(short, "/...")
		}
		urls[i] = cmp.Or(short, "(not a URL)")
	}
	return strings.Join(urls, ",")
}

// displayField returns the decoded field of a row, without secrets, for `outlog config`.
func (c *Config) parsed(r *Row) any {
	switch field := r.Field(c).(type) {
	case *time.Duration:
		return field.String()
	case *kind.Target:
		s, _ := c.setting(r, r.Key)
		return s.Value
	case *string:
		if r.Type == Choice {
			return strings.ToLower(*field)
		}
		return r.hide(*field, false)
	default:
		return reflect.ValueOf(field).Elem().Interface()
	}
}

// CheckReloadable returns an error for each setting that differs in next and requires a
// restart.
func (c *Config) RequireRestart(next *Config) error {
	var errs []error
	for _, r := range Rows(c.service) {
		isTokenRenewal := r.Key == "join" && c.service == Run && c.Join != "" && next.Join != ""
		if r.Key == "" || isTokenRenewal {
			continue
		}

		if !reflect.DeepEqual(r.Field(c), r.Field(next)) {
			e := next.errorf(r.Key, "changing this requires a restart")
			e.NeedsRestart = true
			errs = append(errs, e)
		}
	}
	return errors.Join(errs...)
}
