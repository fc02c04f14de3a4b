// Shows one of the icons of static/icons.svg, by name. That file is part of every page.
export const Icon = {
  props: { name: String },
  template: `<svg class="ac-icon" aria-hidden="true" focusable="false"><use :href="'#i-' + name"></use></svg>`,
};
