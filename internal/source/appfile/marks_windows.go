package appfile

// removesWithWAL: readers cannot be detected here, so rows are removed only by `outlog trim`.
const removesWithWAL = false

func (h *handles) holdReaders() bool { return false }

func (h *handles) losesReaders() bool { return true }

func (h *handles) admitReaders() {}

// seesLocks: SQLite's own check for an unfinished journal has to do here.
const seesLocks = false

func (h *handles) writeLocked() bool { return false }

func (h *handles) walLocked() bool { return false }

func (h *handles) othersConnected() bool { return false }
