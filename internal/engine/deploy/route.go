package deploy

import (
	"math"
	"slices"

	"outlog/internal/base/typepattern"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
)

// never stands for the end of a span that has not ended.
const never int64 = math.MaxInt64

// span is a row of outlog_routes: the time in which a consumer had a route.
type span struct {
	route          string
	began, ended   int64 // numbers of releases
	after, through int64 // the log's head at these
}

// eventKind is all that a route knows of an event.
type eventKind struct{ eventType, aggregateType string }

func (k eventKind) matches(route string) bool {
	return consumerstate.RouteMatches(route, k.eventType, k.aggregateType)
}

// isRun reports whether the events are the runs of a schedule in outlog.yaml.
func (k eventKind) isRun() bool { return k.aggregateType == consumerstate.RunAggregateType }

func (k eventKind) matchesAny(routes []string) bool { return slices.ContainsFunc(routes, k.matches) }

func (k eventKind) matchesAll(routes []string) bool {
	return !slices.ContainsFunc(routes, func(route string) bool { return !k.matches(route) })
}

// TypeOf converts a stored route back to the type that the program has written.
func TypeOf(route string) string {
	if eventType, _, isPair := parked.CutTypePair(route); isPair {
		return eventType
	}
	return typepattern.FromGlob(route)
}

// overlap reports whether an event may match both routes.
func overlap(a, b string) bool {
	_, aggregateA, isPairA := parked.CutTypePair(a)
	_, aggregateB, isPairB := parked.CutTypePair(b)
	if isPairA && isPairB && aggregateA != aggregateB {
		return false
	}

	_, intersects := typepattern.Intersect(TypeOf(a), TypeOf(b))
	return intersects
}

// overlapsAny reports whether an event may match both a route and one of some others.
func overlapsAny(route string, others []string) bool {
	return slices.ContainsFunc(others, func(other string) bool { return overlap(route, other) })
}

// without returns those routes that are not among the others.
func without(routes, others []string) []string {
	return slices.DeleteFunc(slices.Clone(routes), func(route string) bool { return slices.Contains(others, route) })
}
