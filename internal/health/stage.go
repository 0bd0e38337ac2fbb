package health

import (
	"strings"

	"outlog/internal/base/human"
)

// A stage is a part of a node whose health is checked. The string that identifies a stage is called
// its component. It is the kind of the stage ("disk"), or the kind and a name ("consumer crm").

// These kinds of stages are used by several packages.
const (
	ConsumerStage     = "consumer"     // a target or a Go consumer
	SourceStage       = "source"       // the import from an application's file
	TableStage        = "table"        // a captured table
	SiteStage         = "site"         // a site, as headquarters sees it
	SubscriptionStage = "subscription" // to another service
	ScheduleStage     = "schedule"     // of a Go program
	TimerStage        = "reminders"    // the delayed events that are not in the log yet
	LinkStage         = "headquarters"
	RelayStage        = "relay"
	MirrorStage       = "mirror"
	BrokerStage       = "broker"
	StreamStage       = "stream"
	DatabaseStage     = "database"
	ReplicaStage      = "replica"
	DiskStage         = "disk"
	BackupStage       = "backup"
	PruningStage      = "pruning"
	ProcessStage      = "node"
	SettingsStage     = "settings"
	NotifyStage       = "notify"
)

// Stage returns the component of a stage that has a name.
func Stage(kind, name string) string { return kind + " " + human.Printable(name) }

// SplitStage returns the kind and the name of a component. The name is "" if it has none.
func SplitStage(component string) (kind, name string) {
	kind, name, _ = strings.Cut(component, " ")
	return kind, name
}

// ConsumerComponent returns the component of a target or consumer.
func ConsumerComponent(name string) string { return Stage(ConsumerStage, name) }

// ConsumerName returns the name in the component of a target or consumer. ok is false for any other
// stage.
func ConsumerName(component string) (name string, ok bool) {
	return strings.CutPrefix(component, ConsumerStage+" ")
}
