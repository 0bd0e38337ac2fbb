package targetfile

import (
	"errors"
	"os"
	"slices"
)

// EndLeases ends the leases of some events, so that their receipts are no longer accepted. The
// target must not be running.
func EndLeases(path string, eventIDs []string) error {
	leases, err := ReadLeases(path, nil)
	if err != nil {
		return err
	}

	var endings []byte
	for receipt, lease := range leases {
		if slices.Contains(eventIDs, lease.EventID) {
			endings = Lease{Receipt: receipt}.AppendLine(endings)
		}
	}
	if len(endings) == 0 {
		return nil
	}

	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteString("\n" + string(endings)) // A kill may have cut off the last line.
	return errors.Join(err, file.Close())
}
