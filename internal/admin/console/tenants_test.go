package console

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

func TestTargetPageNamesTenants(t *testing.T) {
	const targetPage = "/status/consumer/stock%20&%20co"
	n, pages, placed, _ := startShop(t)
	_, page := get(t, pages, targetPage)
	require.Contains(t, page, "Deliveries")
	require.NotContains(t, page, "Largest backlogs")

	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `
			UPDATE outlog_consumers SET has_tenants = 1;
			UPDATE outlog_parked SET aggregate_id = '<a&b>:2', state = 'retrying', failing_since = 1, next_attempt_at = 1 << 60,
				delay_us = 1 << 60 WHERE position = ?;
			INSERT INTO outlog_failing_tenants VALUES ('stock & co', '<a&b>:', 1, 1, 0)`, placed[2].Position)
		return err
	}))
	_, page = get(t, pages, targetPage)

	require.Contains(t, page, `tenant=%3ca%26b%3e">&lt;a&amp;b&gt;</a>`)
	require.Contains(t, page, `tenant=%3ca%26b%3e&amp;state=waiting">&lt;a&amp;b&gt;</a>`)
}

func TestDeliveriesAreFilteredByTenant(t *testing.T) {
	_, pages, _, _ := startShop(t)

	_, page := get(t, pages, "/status/deliveries?tenant=acme")

	require.Zero(t, strings.Count(page, `href="./event/`))
	require.Contains(t, page, `name="tenant" value="acme"`)
}
