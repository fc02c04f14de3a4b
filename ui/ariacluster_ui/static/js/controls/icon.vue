<template>
  <svg class="ac-icon" aria-hidden="true" focusable="false"><use :href="'#i-' + name"></use></svg>
</template>
