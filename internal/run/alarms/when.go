package alarms

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/utc"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/jq"
	"outlog/internal/health"
	"outlog/internal/health/notify"
	"outlog/internal/health/rules"
	"outlog/internal/run/settings"
	"outlog/node"
)

// LintWhen runs `notify_when` on sample notifications. It returns a warning if the expression reads
// a key that notifications do not have, or rejects all sample alarms. Otherwise it returns "".
func LintWhen(config *settings.Config) string {
	alarms := []notify.Message{
		sampleAlarm(health.DiskFull, health.DiskStage),
		sampleAlarm(health.FileUnreadable, health.Stage(health.SourceStage, "app.db")),
	}
	for _, target := range config.Targets {
		alarms = append(alarms, sampleAlarm(health.ReceiverFails, health.ConsumerComponent(target.Name)))
	}

	// A dry run reports a missing key only if enough events lack it, so the samples are repeated.
	// One sample has the optional keys, so that those are not reported.
	const copies = 20
	withOptionalKeys := notify.Message{
		Test:   true,
		URL:    "https://outlog.example/status",
		Health: []node.Reason{health.EventsFail.Reason("", "", "")},
	}
	samples := slices.Repeat([]notify.Message{withOptionalKeys, alarms[0]}, copies)
	if paths := dryRunOnMessages(config.NotifyWhen, samples).MissingPaths; len(paths) > 0 {
		return "it reads " + strings.Join(paths, " and ") + ", which notifications do not have; check the spelling"
	}

	result := dryRunOnMessages(config.NotifyWhen, alarms)
	rejectsAll := result.Tried == int64(len(alarms)) && result.Passed == 0
	if rejectsAll {
		return "it passes no sample alarm for a stalled target, an unreadable file or a full disk; " +
			"to get all alarms, write .alarm"
	}
	return ""
}

// sampleAlarm returns an alarm for a critical reason.
func sampleAlarm(kind *health.Kind, component string) notify.Message {
	now := time.Now().UTC()
	reasons := []node.Reason{kind.ReasonSince(component, now, "", "")}
	host, _ := os.Hostname() // A real message may lack the host name too.
	return notify.Message{
		Text:    health.Headline(reasons),
		Summary: health.Headline(reasons),
		Kind:    rules.Alarm,
		Alarm:   true,
		At:      now,
		Host:    host,
		Health:  reasons,
	}
}

// dryRunOnMessages runs an expression on messages. jq.DryRunWhen expects events, so each message
// becomes an event's payload, and the expression is applied to that payload.
func dryRunOnMessages(when string, messages []notify.Message) jq.DryRunResult {
	events := make([]document.Event, len(messages))
	for i, m := range messages {
		events[i].Payload, _ = json.Marshal(utc.Times(m)) // A message always encodes.
	}

	// The newline ends a # comment in when, which would otherwise hide the closing parenthesis.
	expression := `getpath(["payload"]) | (` + when + "\n)"
	deadline := time.Now().Add(time.Second)
	// Package settings reports an invalid expression.
	result, _ := jq.DryRunWhen(expression, slices.Values(events), deadline)
	return result
}
