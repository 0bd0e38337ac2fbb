// Package pages finds the parts of an SQLite table that may have changed, without reading its rows.
//
// A Tree keeps a hash of each page of the table's b-tree. After a commit:
//
//  1. WALReader.Read lists the pages in the new WAL frames, and Tree.MarkDirty marks them.
//  2. If that list may be incomplete, Tree.Sweep hashes all known pages to find the others.
//  3. Tree.ReadDirty reports the Span of each changed leaf, and the caller compares its rows.
//
// The spans of the leaves cover all possible positions, so a deleted row is always in some leaf's
// span. Pages only tell the caller where to look: the values in events are always read with SQL.
//
// A TableEnd answers a narrower question without a connection: whether a table may have a new last row.
//
// Retention also uses this package, to erase deleted data from the log's own file. See
// Header.ZeroUnusedSpace. SeekFrom makes a query read only the pages of its range.
//
// The README of package capture lists the rules that make this correct, and their tests.
package pages
