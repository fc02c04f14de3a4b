// How a group differs from its source (`change_rows` in presenters/groups.py).
import { format, t, translate } from "ariacluster";
import template from "ariacluster/controls/group_changes.vue";

export const GroupChanges = {
  props: { rows: Array },
  methods: { t, translate, size: format.size, label: (row) => t(`folder.changes.${row.kind}`, { n: row.count }) },
  template,
};
