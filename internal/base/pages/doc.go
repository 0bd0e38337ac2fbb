// Package pages finds the parts of an SQLite table that may have changed, without reading its rows.
//
//	commit ─► Log.Read: pages in new frames ─┐
//	          or a gap ─► Tree.Sweep ────────┴─► Tree.Next: a page differs ─► a Span to compare
//
// A Tree remembers a hash of each page of the table's b-tree. Its leaves divide the table's order
// into spans without a gap, so a deleted row is always in the span of some leaf. The package only
// raises suspicion: no value of an event comes from a page's bytes.
//
// Retention uses File.Erase, on the log's own file.
//
// The README of package capture lists the rules, each with the test that fails without it.
package pages
