// Sets of the statuses of a download. tests/unit/ui/test_assets.py compares them with ariacluster/domain/task.py.

// A node has the download, and runs it or will soon.
export const ASSIGNED = ["queued", "downloading"];

// The download has ended, and its files are in a download folder.
export const DOWNLOADED = ["delivering", "completed"];

// The download leaves these statuses only on a user's request.
export const FINAL = ["completed", "failed", "canceled"];

// All statuses that are not final.
export const UNFINISHED = ["pending", "queued", "downloading", "delivering", "paused"];
