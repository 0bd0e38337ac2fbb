package run

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/jq"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

// tryNotifyWhen returns why notify_when is probably a mistake, or "".
func (c *Config) tryNotifyWhen() string {
	alarms := []message{sampleAlarm("disk", health.Full), sampleAlarm("source app.db", health.Unread)}
	for _, t := range c.Targets {
		alarms = append(alarms, sampleAlarm(health.Component(t.Name), health.Still))
	}
	optionalKeys := message{Test: true, URL: "https://outlog.example/status", Health: []node.Reason{{Lasting: true}}}
	const copies = 20 // a trial reports a key only if this many events lack it
	for _, doubt := range tryOnMessages(c.NotifyWhen, slices.Repeat([]message{optionalKeys, alarms[0]}, copies)).Doubts {
		if reads, _, ok := strings.Cut(doubt, ", which no recent event has"); ok {
			return reads + ", which notifications do not have; check the spelling"
		}
	}
	if t := tryOnMessages(c.NotifyWhen, alarms); t.Tried == int64(len(alarms)) && t.Passed == 0 {
		return "it passes no sample alarm for a stalled target, an unreadable file or a full disk; to get all alarms, write .alarm"
	}
	return ""
}

// sampleAlarm returns an alarm for a critical reason.
func sampleAlarm(component, symptom string) message {
	now := time.Now().UTC()
	list := []node.Reason{{Component: component, Symptom: symptom, Severity: health.Problem, NotReady: true, Since: &now}}
	host, _ := os.Hostname() // as in post
	return message{Text: admin.Summary(list), Summary: admin.Summary(list), Alarm: true, At: now, Host: host, Health: list}
}

// tryOnMessages tries an expression on messages. A trial takes events, so each message is the payload of one.
func tryOnMessages(when string, messages []message) jq.WhenTrial {
	events := make([]document.Event, len(messages))
	for i, m := range messages {
		events[i].Payload, _ = json.Marshal(m) // a message always encodes
	}
	t, _ := jq.TryWhen(`getpath(["payload"]) | (`+when+"\n)", slices.Values(events), time.Now().Add(time.Second)) // the settings report an invalid expression
	return t
}
