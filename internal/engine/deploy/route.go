package deploy

import (
	"math"
	"slices"
	"strings"

	"outlog/internal/base/typepattern"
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

// matches is consumerstate.RoutesEvent for one route.
func (k eventKind) matches(route string) bool {
	if eventType, aggregateType, isPair := parked.CutTypePair(route); isPair {
		return k == eventKind{eventType, aggregateType}
	}
	if strings.Contains(route, "[*]") { // The route takes its * literally.
		return route == typepattern.ExactGlob(k.eventType)
	}
	return typepattern.Match(typepattern.FromGlob(route), k.eventType)
}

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
