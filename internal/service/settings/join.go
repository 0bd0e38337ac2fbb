package settings

import "slices"

// ReadJoin reads the setting join again, because the file with the site's token may have
// changed. It does not modify c, so any goroutine may call it.
func (c *Config) ReadJoin() (string, error) {
	fresh := newConfig(c.service, c.File)
	fresh.given = c.given

	rows := Rows(c.service)
	r := rows[slices.IndexFunc(rows, func(r *Row) bool { return r.Key == "join" })]
	err := (&reader{Config: fresh}).read(r, r.Key, r.Field(fresh))
	return fresh.Join, err
}
