package console

import (
	"net/http"

	"outlog/internal/admin"
	"outlog/internal/source/intake"
)

// rowsPage lists the application's rows that cannot become events.
type rowsPage struct {
	Rows  []intake.HeldRow
	Total int
}

// rowsPerPage is how many invalid rows are listed.
const rowsPerPage = 100

func (c *console) handleRows(w http.ResponseWriter, r *http.Request) {
	rows, err := admin.InvalidRows(r.Context(), c.node.Store())
	if err != nil {
		c.renderError(w, r, err)
		return
	}

	page := rowsPage{Rows: rows[:min(len(rows), rowsPerPage)], Total: len(rows)}
	for i := range page.Rows {
		page.Rows[i].Source = redact(r.Context(), page.Rows[i].Source)
	}
	c.render(w, r, http.StatusOK, "rows", "Invalid rows – outlog", page)
}
