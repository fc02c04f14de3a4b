<template>
  <svg
    class="ac-sparkline"
    viewBox="0 0 240 34"
    preserveAspectRatio="none"
    aria-hidden="true"
    :style="{ '--tone': fill }"
  >
    <path :d="path.line" />
    <path class="ac-area" :d="path.area" />
  </svg>
</template>
