// Package repo tests the repository as a whole: its layers, manual, schema, notices and
// installation. The tests run in the root of the repository.
package repo
