// A field of the settings form edits its setting in `form` directly. Every field is offered the same props
// (`fieldProps` in SettingsForm.vue), and declares those that it needs.

// Return the component for a field. Without `inheritAttrs: false`, the props that it ignores would become attributes.
export const defineField = (options) => ({ inheritAttrs: false, ...options });
