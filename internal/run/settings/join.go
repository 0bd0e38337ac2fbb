package settings

import "slices"

// ReadJoin reads the setting join again, because the file with the site's token may have
// changed. It does not modify c, so any goroutine may call it.
func (c *Config) ReadJoin() (string, error) {
	scratch := newConfig(c.service, c.File)
	scratch.raw = c.raw

	rows := Rows(c.service)
	row := rows[slices.IndexFunc(rows, func(row *Row) bool { return row.Key == "join" })]
	err := (&decoder{Config: scratch}).decode(row, row.Key, row.Field(scratch))
	return scratch.Join, err
}
