// Shows one of the icons of static/icons.svg, by name. That file is part of every page.
import template from "ariacluster/controls/icon.vue";

export const Icon = {
  props: { name: String },
  template,
};
