package terminal

import (
	"encoding/json"
	"io"
	"text/tabwriter"

	"outlog/internal/base/utc"
)

// WriteJSON prints a document on one line, with its times in UTC.
func WriteJSON(w io.Writer, document any) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	return enc.Encode(utc.Times(document))
}

// NewTable aligns tab-separated columns; Flush prints them.
func NewTable(w io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(w, 0, 0, 2, ' ', 0) }

// NewList is NewTable for many rows under a heading. Put the least important columns last: a
// narrow terminal cuts them off.
func NewList(w io.Writer) *tabwriter.Writer { return NewTable(Truncate(w)) }
