package settings

import "slices"

// ReadJoin returns the setting join as it is now, for a site whose token file may have changed.
// It leaves c as it is, and so is safe from any goroutine.
func (c *Config) ReadJoin() (string, error) {
	fresh := &Config{origins: origins{File: c.File, service: c.service, given: c.given, expanded: map[string]string{}}}
	rows := Rows(c.service)
	r := rows[slices.IndexFunc(rows, func(r *Row) bool { return r.Key == "join" })]
	err := (&reader{Config: fresh}).read(r, r.Key, r.Field(fresh))
	return fresh.Join, err
}
