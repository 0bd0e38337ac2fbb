package check

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"outlog/internal/base/suggest"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/parked"
	"outlog/internal/engine/timers"
	"outlog/store"
)

// This file finds type patterns that match no event. A target has such patterns in its `types`, and
// as the keys of `webhook` and `method` if those differ by event type.

// UnmatchedType describes a type pattern that matches no recent event.
type UnmatchedType struct {
	Warning string
	// Advice says how to correct the pattern in a running service. It is empty unless the pattern
	// looks like a misspelling of a recent type.
	Advice string
}

const (
	misspelledTypeAdvice = "correct the entry and run `outlog reload`; " +
		"the target then receives new events of that type, " +
		"and the reload shows the `outlog retry` or `outlog targets reset` command that sends the earlier ones"
	misspelledWebhookAdvice = "correct the entry and run `outlog reload`; " +
		"`outlog resend --target NAME --since TIME` can then send the earlier events with the right URL and method"
)

// FindUnmatched returns the patterns in the targets' `types` that match no recent event, and the
// misspelled patterns in their `webhook` and `method`. It returns nothing for an empty log.
func FindUnmatched(ctx context.Context, db *store.Engine, targets []deliver.Spec) (list []UnmatchedType, err error) {
	hasPatterns := func(target deliver.Spec) bool { return len(target.Types) > 0 || len(webhookPatterns(target)) > 0 }
	if !slices.ContainsFunc(targets, hasPatterns) {
		return nil, nil
	}

	recentTypes, err := readRecentTypes(ctx, db.Reader())
	if err != nil {
		return nil, err
	}
	if len(recentTypes) == 0 {
		return nil, nil
	}

	for _, target := range targets {
		list = append(list, unmatchedTypes(target, recentTypes)...)
		list = append(list, misspelledWebhookPatterns(target, recentTypes)...)
	}
	return list, nil
}

// readRecentTypes returns the types of the recent events and timers, sorted. The log need not be migrated.
func readRecentTypes(ctx context.Context, q store.Querier) ([]string, error) {
	hasTimers, err := parked.HasTable(ctx, q, timers.Table)
	if err != nil {
		return nil, err
	}

	query := `SELECT DISTINCT type FROM ` + recentEventsSQL
	if hasTimers {
		query += ` UNION ` + timers.RecentTypesSQL("?1")
	}
	return store.All(ctx, q, scanText, query+` ORDER BY type`, recentLimit)
}

// unmatchedTypes returns the patterns in a target's `types` that match no recent type. If a pattern
// resembles a type that the target skips, the warning suggests that type.
func unmatchedTypes(target deliver.Spec, recentTypes []string) (unmatched []UnmatchedType) {
	const maxExamples = 10
	examples := recentTypes[:min(len(recentTypes), maxExamples)]
	skippedTypes := slices.DeleteFunc(slices.Clone(recentTypes), typepattern.Matcher(target.Types...))

	for _, pattern := range target.Types {
		if slices.ContainsFunc(recentTypes, typepattern.Matcher(pattern)) || slices.Contains(target.ScheduledTypes, pattern) {
			continue
		}

		hint := "check its spelling and case. Recent types include " + strings.Join(examples, ", ")
		advice := ""
		i := slices.IndexFunc(skippedTypes, func(eventType string) bool { return resembles(pattern, eventType) })
		if i >= 0 {
			hint = fmt.Sprintf("did you mean %q?", skippedTypes[i])
			advice = misspelledTypeAdvice
		}

		warning := fmt.Sprintf("deliver.%s.types: %q matches no recent event; %s", target.Name, pattern, hint)
		unmatched = append(unmatched, UnmatchedType{Warning: warning, Advice: advice})
	}
	return unmatched
}

// misspelledWebhookPatterns returns the patterns in a target's `webhook` and `method` that match no
// recent type, but resemble a type that has no entry of its own.
func misspelledWebhookPatterns(target deliver.Spec, recentTypes []string) (list []UnmatchedType) {
	entries := webhookPatterns(target)
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		patterns := entries[key]
		for _, pattern := range patterns {
			if slices.ContainsFunc(recentTypes, typepattern.Matcher(pattern)) {
				continue
			}

			i := slices.IndexFunc(recentTypes, func(eventType string) bool {
				return resembles(pattern, eventType) && !slices.Contains(patterns, eventType)
			})
			if i >= 0 {
				warning := fmt.Sprintf("deliver.%s.%s: %q matches no recent event; did you mean %q?",
					target.Name, key, pattern, recentTypes[i])
				list = append(list, UnmatchedType{Warning: warning, Advice: misspelledWebhookAdvice})
			}
		}
	}
	return list
}

// webhookPatterns returns the type patterns for which a webhook has a separate URL or HTTP method.
// The result's keys are the two settings, "webhook" and "method".
func webhookPatterns(target deliver.Spec) map[string][]string {
	hook, ok := target.To.(*webhook.Webhook)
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
func resembles(pattern, eventType string) bool {
	normalize := func(text string) string {
		return strings.Map(func(r rune) rune {
			if unicode.IsLetter(r) || unicode.IsDigit(r) || r == '*' {
				return unicode.ToLower(r)
			}
			return -1
		}, text)
	}
	pattern, eventType = normalize(pattern), normalize(eventType)

	maxEdits := min(len(pattern)/5, 2) // Allow one edit for every five characters, and two at most.
	return typepattern.Match(pattern, eventType) ||
		suggest.IsTransposition(pattern, eventType) ||
		suggest.Distance(pattern, eventType) <= maxEdits
}
