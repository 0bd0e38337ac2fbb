package run

import "errors"

// claimRows claims the files that no other data directory has claimed, and with `remove_rows: true` all
// that have no firm claim. It claims nothing unless the directory has a receiver that needs the rows.
func (c *Config) claimRows(hasReceiver bool) (err error) {
	claimant := c.Claimant()
	if err := claimant.EnsureOwnList(c.Files()); err != nil {
		return err
	}
	if !hasReceiver || c.OnlyWatchesRows() {
		return nil
	}

	for _, file := range c.Files() {
		if c.ReadsOutbox(file) {
			err = errors.Join(err, claimant.ClaimFile(file))
		}
	}
	if c.Pattern != nil {
		err = errors.Join(err, claimant.ClaimPattern(c.Pattern))
	}
	return err
}
