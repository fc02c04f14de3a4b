<template>
  <Transition name="ac-connection">
    <div v-if="error" class="ac-connection" role="alert">
      <i class="ac-dot ac-dot-error"></i>
      <span><b>{{ error.text }}</b> {{ ageText }}</span>
      <a v-for="node in nodes" :key="node.id" class="ac-button" :href="pageOn(node)">
        {{ t('connection.continue', { node: node.name }) }}
      </a>
    </div>
  </Transition>
</template>
