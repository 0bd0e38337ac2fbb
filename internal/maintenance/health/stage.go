package health

import (
	"strings"

	"outlog/internal/base/human"
)

// A stage is a part of a node that can have trouble. Reason.Component names it: by its kind alone, or by
// its kind, a space and its name.

// The kinds of stages that several packages know.
const (
	ConsumerStage = "consumer" // a target or a Go consumer
	SourceStage   = "source"   // the import from an application's file
	TableStage    = "table"    // a captured table
	SiteStage     = "site"     // as headquarters sees it
	LinkStage     = "headquarters"
	RelayStage    = "relay"
	MirrorStage   = "mirror"
	BrokerStage   = "broker"
	StreamStage   = "stream"
	DatabaseStage = "database"
	DiskStage     = "disk"
	PruningStage  = "pruning"
	ProcessStage  = "node"
	SettingsStage = "settings"
	NotifyStage   = "notify"
)

// Stage returns the component of a stage that has a name.
func Stage(kind, name string) string { return kind + " " + human.Printable(name) }

// SplitStage returns the kind and the name of a component. The name is "" if it has none.
func SplitStage(component string) (kind, name string) {
	kind, name, _ = strings.Cut(component, " ")
	return kind, name
}

// Component returns the component of a target or consumer.
func Component(name string) string { return Stage(ConsumerStage, name) }

// ConsumerOf returns the name of the target or consumer that a component is, if it is one.
func ConsumerOf(component string) (name string, ok bool) {
	return strings.CutPrefix(component, ConsumerStage+" ")
}
