package run

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"outlog/internal/health"
	"outlog/internal/retry"
	"outlog/internal/settings"
	"outlog/node"
	"outlog/store"
)

// This file finds entries of a target's types that match no event.

// unmatchedType is such an entry.
type unmatchedType struct {
	warning    string
	misspelled bool // the target skips a recent type that is spelled almost the same
}

// UnmatchedTypes returns a warning for each entry of a target's types that matches none of the
// latest 10,000 events. An empty log causes no warning.
func UnmatchedTypes(ctx context.Context, db *store.DB, targets []Target) (warnings []string, err error) {
	list, err := findUnmatched(ctx, db, targets)
	for _, u := range list {
		warnings = append(warnings, u.warning)
	}
	return warnings, err
}

func findUnmatched(ctx context.Context, db *store.DB, targets []Target) (list []unmatchedType, err error) {
	if !slices.ContainsFunc(targets, func(t Target) bool { return len(t.Types) > 0 }) {
		return nil, nil
	}
	recent, err := store.All(ctx, db.Reader(), scanText, `SELECT DISTINCT type FROM (SELECT type FROM outbox ORDER BY position DESC LIMIT 10000) ORDER BY type`)
	if err != nil || len(recent) == 0 {
		return nil, err
	}
	for _, t := range targets {
		skipped := slices.DeleteFunc(slices.Clone(recent), matcher(t.Types...))
		for _, pattern := range t.Types {
			if slices.ContainsFunc(recent, matcher(pattern)) {
				continue
			}
			advice := "check its spelling and case. Recent types include " + strings.Join(recent[:min(len(recent), 10)], ", ")
			i := slices.IndexFunc(skipped, func(name string) bool { return resembles(pattern, name) })
			if i >= 0 {
				advice = fmt.Sprintf("did you mean %q?", skipped[i])
			}
			list = append(list, unmatchedType{fmt.Sprintf("deliver.%s.types: %q matches no recent event; %s", t.Name, pattern, advice), i >= 0})
		}
	}
	return list, nil
}

func scanText(r *sql.Rows, s *string) error { return r.Scan(s) }

// matcher returns a function that reports whether a target with these types receives an event
// type. Only * is a wildcard, and a target without types receives all.
func matcher(types ...string) func(string) bool {
	quoted := make([]string, len(types))
	for i, t := range types {
		quoted[i] = strings.ReplaceAll(regexp.QuoteMeta(t), `\*`, `.*`)
	}
	return regexp.MustCompile(`^(?s:` + cmp.Or(strings.Join(quoted, "|"), ".*") + `)$`).MatchString
}

// resembles reports whether a pattern differs from an event type only in case and punctuation,
// or by a typing error.
func resembles(pattern, name string) bool {
	plain := func(text string) string {
		return strings.Map(func(r rune) rune {
			if unicode.IsLetter(r) || unicode.IsDigit(r) || r == '*' {
				return unicode.ToLower(r)
			}
			return -1
		}, text)
	}
	pattern, name = plain(pattern), plain(name)
	matches, _ := path.Match(pattern, name) // only * is left of its syntax
	return matches || settings.Distance(pattern, name) <= min(len(pattern)/5, 2)
}

// typesInterval is how often a running service compares the targets' types with the log.
const typesInterval = 10 * time.Second

// watchTypes calls scanTypes whenever the log or the configuration has changed.
func (r *Runner) watchTypes(ctx context.Context) {
	var scanned *Config
	var scannedHead int64
	for more := true; more; more = retry.Pause(ctx, typesInterval) {
		r.mu.Lock()
		c := r.config
		r.mu.Unlock()
		head, err := r.Head(ctx) // the node itself reports an unreadable log
		if err == nil && (c != scanned || head != scannedHead) && r.scanTypes(ctx, c) == nil {
			scanned, scannedHead = c, head
		}
	}
}

// scanTypes updates the warnings about misspelled types. An entry that resembles no recent type
// is left to check and doctor: its events may just be rare, and the warning would never end.
func (r *Runner) scanTypes(ctx context.Context, c *Config) error {
	list, err := findUnmatched(ctx, r.node.Store(), c.Targets)
	if err != nil {
		return err
	}
	var reasons []node.Reason
	for _, u := range list {
		if u.misspelled {
			reasons = append(reasons, node.Reason{Component: "settings", Symptom: health.Suspect, Severity: health.Warning, Detail: u.warning,
				Advice: "correct the entry and reload; the target then receives new events of that type, but not the earlier ones"})
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.misspelled = reasons
	return nil
}

// typeReasons returns the warnings of the last scan.
func (r *Runner) typeReasons(context.Context) []node.Reason {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.misspelled)
}
