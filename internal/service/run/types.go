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
	"unicode"

	"outlog/internal/service/settings"
	"outlog/store"
)

// This file finds entries of a target's types that match no event.

// unmatchedType is such an entry.
type unmatchedType struct {
	warning    string
	misspelled bool // the target skips a recent type that is spelled almost the same
}

// findUnmatched returns each entry of a target's types that matches none of the recent events. An
// empty log causes no warning.
func findUnmatched(ctx context.Context, db *store.DB, targets []Target) (list []unmatchedType, err error) {
	if !slices.ContainsFunc(targets, func(t Target) bool { return len(t.Types) > 0 }) {
		return nil, nil
	}
	recent, err := store.All(ctx, db.Reader(), scanText, `SELECT DISTINCT type FROM (SELECT type FROM outbox ORDER BY position DESC LIMIT ?) ORDER BY type`, recentLimit)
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
