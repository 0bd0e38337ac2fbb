package settings

import (
	"slices"
	"strings"

	"outlog/internal/run/claims"
)

// Claimant returns the data directory as one that wants to delete the application's rows.
func (c *Config) Claimant() claims.Claimant {
	return claims.Claimant{Dir: c.Dir, Table: c.Table, IsFirm: c.RemoveRows != nil && *c.RemoveRows}
}

// EffectiveRemoveRows returns RemoveRows, but nil instead of true while another directory has a firm claim.
func (c *Config) EffectiveRemoveRows() *bool {
	claimant := c.Claimant()
	yields := func(database string) bool { return claimant.YieldsTo(database) != "" }
	if claimant.IsFirm && slices.ContainsFunc(c.Databases, yields) {
		return nil
	}
	return c.RemoveRows
}

// OnlyWatchesRows reports whether a command line or a test keeps the rows, and so needs no claim.
func (c *Config) OnlyWatchesRows() bool {
	return c.RemoveRows != nil && !*c.RemoveRows && !c.isSetInFile("remove_rows")
}

// HasVariable reports whether the file writes a key's single value with ${NAME}.
func (c *Config) HasVariable(key string) bool {
	return c.isSetInFile(key) && strings.Contains(c.raw[key].value.text, "${")
}

func (c *Config) isSetInFile(key string) bool {
	raw := c.raw[key]
	return c.File != "" && raw != nil && raw.setBy == ""
}
