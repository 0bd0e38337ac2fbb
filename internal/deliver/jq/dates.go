package jq

import (
	"slices"
	"sync"

	"github.com/itchyny/gojq"
)

// lenientDatesSource redefines jq's time parsers to accept a time with or without fractional
// seconds, because outlog writes the fraction only if it is not zero. Input that the built-in
// function accepts has the same result as before.
const lenientDatesSource = `
def _whole: sub("(?<s>:\\d\\d)\\.\\d+"; .s);
def _fraction: sub("(?<s>:\\d\\d)Z$"; .s + ".0Z");
def _parse($f): strptime($f);
def strptime($f): (try _parse($f)) // (try (_whole | _parse($f))) // (try (_fraction | _parse($f))) // _parse($f);
def _fromdate: fromdateiso8601;
def fromdateiso8601: (try (_whole | _fromdate)) // _fromdate;
def fromdate: fromdateiso8601;
.`

var dateDefs = lazyDefinitions(lenientDatesSource)

// withLenientDates adds the definitions of lenientDatesSource to query.
func withLenientDates(query *gojq.Query) *gojq.Query {
	query.FuncDefs = slices.Concat(dateDefs(), query.FuncDefs)
	return query
}

// lazyDefinitions returns a function that parses the jq definitions in source at its first
// call. source is a constant, so a syntax error is a bug and panics.
func lazyDefinitions(source string) func() []*gojq.FuncDef {
	return sync.OnceValue(func() []*gojq.FuncDef {
		query, err := gojq.Parse(source)
		if err != nil {
			panic(err)
		}
		return query.FuncDefs
	})
}
