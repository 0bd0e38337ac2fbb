package check

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"outlog/internal/base/private"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/webhook"
	"outlog/internal/service/settings"
	"outlog/store"
)

// This file finds type patterns that match no event. A target has such patterns in its `types`, and
// as the keys of `webhook` and `method` if those differ by event type.

// UnmatchedType describes a type pattern that matches no recent event.
type UnmatchedType struct {
	Warning string
	// Advice says how to correct the pattern in a running service. It is empty unless the pattern looks
	// like a misspelling of a recent type.
	Advice string
}

const (
	misspelledTypeAdvice  = "correct the entry and run `outlog reload`; the target then receives new events of that type, and `outlog targets reset NAME --to POSITION` sends the earlier ones, along with all others after that position"
	misspelledEntryAdvice = "correct the entry and run `outlog reload`; `outlog resend --target NAME --since TIME` can then send the earlier events with the right URL and method"
)

// FindUnmatched returns the patterns in the targets' `types` that match no recent event, and the
// misspelled patterns in their `webhook` and `method`. It returns nothing for an empty log.
func FindUnmatched(ctx context.Context, db *store.DB, targets []deliver.Spec) (list []UnmatchedType, err error) {
	if !slices.ContainsFunc(targets, func(t deliver.Spec) bool { return len(t.Types)+len(entriesByType(t)) > 0 }) {
		return nil, nil
	}
	recent, err := store.All(ctx, private.Reader(db), func(r *sql.Rows, s *string) error { return r.Scan(s) },
		`SELECT DISTINCT type FROM (SELECT type FROM outbox ORDER BY position DESC LIMIT ?) ORDER BY type`, recentLimit)
	if err != nil {
		return nil, err
	}
	if len(recent) == 0 {
		return nil, nil
	}

	for _, t := range targets {
		skipped := slices.DeleteFunc(slices.Clone(recent), typepattern.Matcher(t.Types...))
		for _, pattern := range t.Types {
			if slices.ContainsFunc(recent, typepattern.Matcher(pattern)) {
				continue
			}
			hint, advice := "check its spelling and case. Recent types include "+strings.Join(recent[:min(len(recent), 10)], ", "), ""
			if i := slices.IndexFunc(skipped, func(name string) bool { return resembles(pattern, name) }); i >= 0 {
				hint, advice = fmt.Sprintf("did you mean %q?", skipped[i]), misspelledTypeAdvice
			}
			list = append(list, UnmatchedType{fmt.Sprintf("deliver.%s.types: %q matches no recent event; %s", t.Name, pattern, hint), advice})
		}
		list = append(list, misspelledEntries(t, recent)...)
	}
	return list, nil
}

// misspelledWebhookPatterns returns the patterns in a target's `webhook` and `method` that match no
// recent type, but resemble a type that has no entry of its own.
func misspelledEntries(t deliver.Spec, recent []string) (list []UnmatchedType) {
	entries := entriesByType(t)
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		patterns := entries[key]
		for _, pattern := range patterns {
			i := slices.IndexFunc(recent, func(name string) bool { return resembles(pattern, name) && !slices.Contains(patterns, name) })
			if i >= 0 && !slices.ContainsFunc(recent, typepattern.Matcher(pattern)) {
				list = append(list, UnmatchedType{fmt.Sprintf("deliver.%s.%s: %q matches no recent event; did you mean %q?", t.Name, key, pattern, recent[i]), misspelledEntryAdvice})
			}
		}
	}
	return list
}

// webhookPatterns returns the type patterns for which a webhook has a separate URL or HTTP method.
// The result's keys are the two settings, "webhook" and "method".
func entriesByType(t deliver.Spec) map[string][]string {
	hook, ok := t.To.(*webhook.Webhook)
	if !ok {
		return nil
	}

	entries := map[string][]string{}
	for key, byType := range map[string]map[string]string{"webhook": hook.URLs, "method": hook.Methods} {
		for _, pattern := range slices.Sorted(maps.Keys(byType)) {
			if pattern != webhook.AnyType {
				entries[key] = append(entries[key], pattern)
			}
		}
	}
	return entries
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
	return typepattern.Match(pattern, name) || isSwapped(pattern, name) || settings.Distance(pattern, name) <= min(len(pattern)/5, 2)
}

// isTransposition reports whether swapping two adjacent bytes of a yields b.
func isSwapped(a, b string) bool {
	for i := 1; i < len(a); i++ {
		if a[:i-1]+a[i:i+1]+a[i-1:i]+a[i+1:] == b {
			return true
		}
	}
	return false
}
