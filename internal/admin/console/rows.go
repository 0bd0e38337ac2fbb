package console

import (
	"net/http"

	"outlog/internal/admin"
	"outlog/internal/admin/intakestate"
	"outlog/internal/engine/parked"
)

// rowsPage lists the application's rows that cannot become events.
type rowsPage struct {
	Rows  []intakestate.HeldRow
	Total int
}

// HasSeveral reports whether there is more than one invalid row.
func (p rowsPage) HasSeveral() bool { return p.Total > 1 }

// IsTruncated reports whether some invalid rows are not listed.
func (p rowsPage) IsTruncated() bool { return p.Total > len(p.Rows) }

// rowStatus says how a held row is shown.
type rowStatus struct {
	Label, Class         string
	IsInvalid, IsBlocked bool
}

func newRowStatus(state string) rowStatus {
	switch parked.State(state) {
	case parked.Dead:
		return rowStatus{Label: "invalid", Class: classBad, IsInvalid: true}
	case parked.Blocked:
		return rowStatus{Label: "waiting", Class: classWarn, IsBlocked: true}
	}
	return rowStatus{Label: "being read again", Class: classWarn}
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
