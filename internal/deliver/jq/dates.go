package jq

import (
	"slices"
	"sync"

	"github.com/itchyny/gojq"
)

// dates replaces the functions that parse a time, because outlog writes a fraction of a second unless that
// is zero. A text that the built-in function accepts keeps its result.
const dates = `
def _whole: sub("(?<s>:\\d\\d)\\.\\d+"; .s);
def _fraction: sub("(?<s>:\\d\\d)Z$"; .s + ".0Z");
def _parse($f): strptime($f);
def strptime($f): (try _parse($f)) // (try (_whole | _parse($f))) // (try (_fraction | _parse($f))) // _parse($f);
def _fromdate: fromdateiso8601;
def fromdateiso8601: (try (_whole | _fromdate)) // _fromdate;
def fromdate: fromdateiso8601;
.`

var dateDefs = definitions(dates)

func withDates(query *gojq.Query) *gojq.Query {
	query.FuncDefs = slices.Concat(dateDefs(), query.FuncDefs)
	return query
}

// definitions returns a function that parses the functions of a constant text, once.
func definitions(text string) func() []*gojq.FuncDef {
	return sync.OnceValue(func() []*gojq.FuncDef {
		query, err := gojq.Parse(text)
		if err != nil {
			panic(err)
		}
		return query.FuncDefs
	})
}
