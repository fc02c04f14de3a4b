<script>
// Shows one of the icons of static/icons.svg, by name. That file is part of every page.

export default {
  props: { name: String },
};
</script>

<template>
  <svg class="ac-icon" aria-hidden="true" focusable="false"><use :href="'#i-' + name"></use></svg>
</template>
